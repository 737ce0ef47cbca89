# Policy for a fleet of retail stores. docs/how-to/run-a-cluster.md has the commands.
apiVersion: driftless.dev/v1
kind: App
metadata: {name: till}
spec:
  namespace: pos
  channels: {stable: "1.0"}
---
# The security team's profile. No exception can add or change a network policy in pos.
apiVersion: driftless.dev/v1
kind: Profile
metadata: {name: baseline}
spec:
  priority: 100
  selector: {matchAll: true}
  closed: [networking.k8s.io/NetworkPolicy/pos]
  objects:
    networking.k8s.io/NetworkPolicy/pos/only-from-pos:
      apiVersion: networking.k8s.io/v1
      spec:
        podSelector: {}
        ingress: [{from: [{podSelector: {}}], ports: [{port: 8080}]}]
---
# The retail team's profile. It runs the application, and patches it for each store.
apiVersion: driftless.dev/v1
kind: Profile
metadata: {name: stores}
spec:
  priority: 200
  selector: {matchLabels: {class: store}}
  apps: [{app: till, channel: stable}]
  variables:
    - {name: tills, type: integer, default: 2, max: 20}
    - {name: store, type: string, from: site.name}
  objects:
    apps/Deployment/pos/till:
      spec:
        replicas: ${tills}
        template:
          spec:
            containers:
              - name: till
                env: [{name: STORE, value: "${store}"}]
---
# An exception for one store.
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-17.memory}
spec:
  reason: INC-42 the large catalog needs more memory
  permanent: true
  objects:
    apps/Deployment/pos/till:
      spec:
        template:
          spec:
            containers:
              - name: till
                resources: {requests: {memory: 128Mi}}
