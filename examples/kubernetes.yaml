# Three agents in Kubernetes. docs/deploy.md says how to make their Secrets, upgrade them and replace a disk.
# Edit the lines marked EDIT, then `kubectl apply -f kubernetes.yaml`.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  # The name stands for the addresses of all pods, also of those that are not ready: none is before they have found each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: quorate
      port: 7373
      protocol: UDP
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  # Three agents bear one failure.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate
  replicas: 3
  # The first pod is not ready before it has met the others, so they cannot wait for it.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      # An agent ends within seconds.
      terminationGracePeriodSeconds: 30
      # One agent a machine, as long as there are machines enough.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
      securityContext:
        runAsNonRoot: true
        # The group of the image's user: it may read the certificates and write to the volume.
        fsGroup: 7373
        # Otherwise every file of the log gets another mode whenever the pod starts.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: quorate
          image: quorate # EDIT: where your image is
          args:
            - agent
            - --certs=/etc/quorate/$(POD_NAME)
            - --data=/var/lib/quorate/data
            - --expect=3
            - --join=quorate:7373
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - name: quorate
              containerPort: 7373
              protocol: UDP
          # Does the agent answer? It does so without a quorum too, so nobody is restarted for that. Before it listens it may wait for
          # an hour, for example for a name or for room on the disk.
          startupProbe:
            exec:
              command: [quorate, status, --timeout=5s]
            timeoutSeconds: 10
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            exec:
              command: [quorate, status, --timeout=20s]
            timeoutSeconds: 30
            periodSeconds: 30
            failureThreshold: 4
          # Does the agent know everything that was acknowledged? It takes a quorum. An upgrade goes on with the next pod only then.
          # /readyz would not do: it also passes while the agent lags. The Service lists pods that are not ready, so clients lose nothing.
          readinessProbe:
            exec:
              command: [quorate, tail, --offset=end, --read=linear, --timeout=5s]
            timeoutSeconds: 10
            periodSeconds: 5
          # No limits: an agent that has to pause for its share of the CPU loses elections.
          resources:
            requests:
              cpu: 250m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            # Where commands in the pod find the agent.
            - name: tmp
              mountPath: /tmp
            # A whole Secret each, not a subPath of one: that would be empty after the Secret is renewed.
            - name: quorate-0
              mountPath: /etc/quorate/quorate-0
            - name: quorate-1
              mountPath: /etc/quorate/quorate-1
            - name: quorate-2
              mountPath: /etc/quorate/quorate-2
      volumes:
        - name: tmp
          emptyDir:
            medium: Memory
        - name: quorate-0
          secret:
            secretName: quorate-0
            defaultMode: 0440
        - name: quorate-1
          secret:
            secretName: quorate-1
            defaultMode: 0440
        - name: quorate-2
          secret:
            secretName: quorate-2
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi # EDIT: the log keeps every record
