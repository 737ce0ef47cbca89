apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "driftless.labels" . | nindent 4 }}
spec:
  # Each node has its own identity and token. Another node is another release.
  replicas: 1
  serviceName: {{ .Release.Name | quote }}
  # With this policy, an upgrade also replaces a pod that never became ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "driftless.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "driftless.labels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: {{ .Values.serviceAccountName | default "default" | quote }}
      automountServiceAccountToken: {{ not (empty .Values.serviceAccountName) }}
      enableServiceLinks: false
      # The pod's first process then collects the orphans of an edge's commands.
      shareProcessNamespace: true
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity: {{ toJson .Values.affinity }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise each start would open the node's keys to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driftless
          image: "{{ required "image.repository must name your image" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [{{ .Values.role }}]
          env: {{- include "driftless.environment" . | trim | nindent 12 }}
          ports:
            - {name: quic, containerPort: 7420, protocol: UDP}
            - {name: api, containerPort: 7421, protocol: TCP}
          # The first start after an upgrade gets an hour to migrate the store.
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 1800
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/driftless}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.joinSecret }}
            - {name: join, mountPath: /etc/driftless/join, readOnly: true}
            {{- end }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with .Values.joinSecret }}
        # Only the first start needs the token.
        - {name: join, secret: {secretName: {{ quote . }}, optional: true}}
        {{- end }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
