# An application that uses the HTTP API of the agents in kubernetes.yaml. docs/deploy.md explains how to create its Secret and
# its ConfigMap.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: shop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shop
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shop
          image: python:3.13-slim
          command: [python3, /source/app.py]
          env:
            # `quorate ca names` must list this host name.
            - name: APP_URL
              value: https://quorate-api:7381
            - name: APP_CA_FILE
              value: /app/ca.pem
            - name: APP_TOKEN_FILE
              value: /app/token
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: credentials
              mountPath: /app
            - name: source
              mountPath: /source
      volumes:
        - name: credentials
          secret:
            secretName: shop
        - name: source
          configMap:
            name: shop
