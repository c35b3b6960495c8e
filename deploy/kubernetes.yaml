# A three-node cluster at tenure-N.tenure.NAMESPACE.svc:7400.
# docs/operations/standalone.md covers the image, the secret, updates and scaling.
apiVersion: v1
kind: Service
metadata:
  name: tenure
  annotations: {config.linkerd.io/opaque-ports: "7400"}
spec:
  clusterIP: None # each pod has a name of its own
  publishNotReadyAddresses: true # nodes find each other before they can serve
  selector: {app: tenure}
  ports: [{name: tenure, port: 7400, appProtocol: tcp}] # a mesh must pass the bytes through
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tenure
spec:
  maxUnavailable: 1 # so that a majority stays
  unhealthyPodEvictionPolicy: AlwaysAllow # otherwise drains hang while there is no majority
  selector: {matchLabels: {app: tenure}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tenure
spec:
  serviceName: tenure
  # To scale down, run 'tenure remove' first and delete the pod's volume claim
  # afterwards. A deleted pod is still a voter.
  replicas: 3
  # With Parallel, a RollingUpdate replaces a healthy pod while another is down.
  # Update with deploy/rollout.sh, which respects the disruption budget.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null # clears the default of an existing StatefulSet, which OnDelete forbids
  podManagementPolicy: Parallel # no pod is ready until a majority runs
  selector: {matchLabels: {app: tenure}}
  template:
    metadata:
      labels: {app: tenure}
      annotations: {config.linkerd.io/opaque-ports: "7400"}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      affinity: # a host that dies must not take a majority along
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: tenure}}
      containers:
        - name: tenure
          image: tenure:0.12.0
          command: [tenure, serve]
          args:
            - --id=$(POD)
            - --data=/data
            - --listen=0.0.0.0:7400
            - --advertise=$(POD).tenure.$(NAMESPACE).svc:7400
            - --peers=tenure-0=tenure-0.tenure.$(NAMESPACE).svc:7400,tenure-1=tenure-1.tenure.$(NAMESPACE).svc:7400,tenure-2=tenure-2.tenure.$(NAMESPACE).svc:7400
            - --bootstrap=manual
            - --tls-cert=/tls/node.crt
            - --tls-key=/tls/node.key
            - --tls-ca=/tls/ca.crt
            - -o=json
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: TENURE_TLS_CERT, value: /tls/node.crt} # these three are for 'kubectl exec POD -- tenure'
            - {name: TENURE_TLS_KEY, value: /tls/node.key}
            - {name: TENURE_TLS_CA, value: /tls/ca.crt}
          ports: [{name: tenure, containerPort: 7400}]
          # A pod is ready once it is a member and has caught up. There is no liveness
          # probe: without a majority all pods are unready, and restarts do not help.
          readinessProbe:
            httpGet: {path: /readyz, port: tenure, scheme: HTTPS}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /tls, readOnly: true}
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        fsGroup: 7400
        seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: tls
          secret: {secretName: tenure-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 2Gi}}
---
# This pod creates the cluster. It remains as Completed, so that no later apply runs it again:
# after the loss of all volumes, an operator must first stop the holders. Unlike a Job, a
# completed pod accepts a new image.
apiVersion: v1
kind: Pod
metadata:
  name: tenure-init
  labels: {app: tenure-init}
spec:
  restartPolicy: OnFailure
  automountServiceAccountToken: false
  enableServiceLinks: false
  containers:
    - name: init
      image: tenure:0.12.0
      command: [tenure, init]
      args: [--addr=tenure-0.tenure:7400, --timeout=5m, --tls-cert=/tls/node.crt, --tls-key=/tls/node.key, --tls-ca=/tls/ca.crt]
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: tls, mountPath: /tls, readOnly: true}
  securityContext:
    runAsNonRoot: true
    runAsUser: 7400
    fsGroup: 7400
    seccompProfile: {type: RuntimeDefault}
  volumes:
    - name: tls
      secret: {secretName: tenure-tls, defaultMode: 0440}
