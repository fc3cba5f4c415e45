# Three agents in Kubernetes. Edit the lines marked EDIT. docs/deploy.md explains how to create the cluster and its Secret,
# and how to grow, shrink and upgrade it.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  # The name also resolves to pods that are not ready, because no pod is ready until they have discovered each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: quorate
      port: 7373
      protocol: UDP
---
# The HTTP API, for applications. This Service sends them only to pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-api
spec:
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: https
      port: 7381
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  # Three agents tolerate one failure.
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
  # No pod is ready without a quorum, so after an outage they must start in parallel.
  podManagementPolicy: Parallel
  # A rolling update of parallel pods can delete one while another is down. This partition holds back all pods, until the
  # upgrade in docs/deploy.md lowers it.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 1000
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      # Otherwise Kubernetes sets variables such as QUORATE_API_PORT, which resemble the agent's settings.
      enableServiceLinks: false
      # An agent shuts down within seconds.
      terminationGracePeriodSeconds: 30
      # One agent per machine, if there are enough machines.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # Otherwise a tainted node, such as the control plane's, counts as an empty machine, and pods wait for it forever.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
      securityContext:
        runAsNonRoot: true
        # The group of the image's user: it may write to the volume.
        fsGroup: 7373
        # Otherwise the mode of every log file is changed whenever the pod starts.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: quorate
          image: quorate # EDIT: where your image is
          args:
            - agent
            - --name=$(POD_NAME)
            - --data=/var/lib/quorate/data
            - --join=quorate:7373
            - --expect=3
            - --api=0.0.0.0:7381 # EDIT: [::]:7381 if the pods have IPv6 addresses
          # Holds QUORATE_TOKEN, with which the first pods create the cluster, and a pod with an empty volume joins it.
          envFrom:
            - secretRef:
                name: quorate
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - name: quorate
              containerPort: 7373
              protocol: UDP
            - name: https
              containerPort: 7381
          # Passes if the agent responds, even without a quorum, so losing the quorum restarts no pod. The agent may take up to
          # an hour to start listening, for example while it waits for DNS or disk space.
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
          # Passes if a quorum confirms that the agent has every acknowledged record, and the agent votes if it is needed.
          # Only then does an upgrade or an eviction stop the next pod.
          # /readyz is not enough: it also passes while the agent lags.
          readinessProbe:
            exec:
              command: [quorate, status, --ready, --timeout=5s]
            timeoutSeconds: 15
            periodSeconds: 5
          # No limits: CPU throttling would make an agent lose elections.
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
            # Commands in the pod find the agent through a file here.
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir:
            medium: Memory
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi # EDIT: without a retention policy, the log retains every record
