{{- define "driftless.labels" -}}
app.kubernetes.io/name: driftless
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The data is in a folder of the volume, because the node makes its directory private and must own it. */}}
{{- define "driftless.environment" -}}
{{- $settings := dict "data-dir" "/var/lib/driftless/node" "api" "0.0.0.0:7421" "listen" "0.0.0.0:7420" }}
{{- if eq .Values.role "hub" }}
  {{- $_ := set $settings "name" .Release.Name }}
  {{- $_ := set $settings "advertise" (list (printf "%s.%s.svc:7420" .Release.Name .Release.Namespace)) }}
{{- else }}
  {{- $_ := required "an edge needs joinSecret" .Values.joinSecret }}
  {{- $_ := set $settings "node" .Release.Name }}
{{- end }}
{{- if .Values.joinSecret }}
  {{- $_ := set $settings "join" "@/etc/driftless/join/token" }}
{{- end }}
{{- range $key, $value := mergeOverwrite $settings .Values.settings }}
  {{- if kindIs "slice" $value }}{{ $value = join "," $value }}{{ end }}
  {{- if kindIs "float64" $value }}{{ $value = int64 $value }}{{ end }}
- name: DRIFTLESS_{{ $key | upper | replace "-" "_" }}
  {{- /* Kubernetes expands $(NAME) and $$, which belong to the shell here. */}}
  value: {{ $value | toString | replace "$" "$$" | quote }}
{{- end }}
{{- end }}
