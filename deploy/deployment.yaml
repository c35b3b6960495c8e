# A service whose identical pods choose their voters. It needs no persistent volume. For your
# service, replace "notes" throughout. docs/guides/scaling.md has the steps.
apiVersion: v1
kind: Service
metadata:
  name: notes-peers # the seed
spec:
  clusterIP: None
  publishNotReadyAddresses: true # 'tenure init' and 'tenure recover' must find every pod
  selector: {app: notes}
  ports: [{name: node, port: 7400}, {name: admin, port: 9001}]
---
apiVersion: v1
kind: Service
metadata:
  name: notes-http # for the service's clients
spec:
  selector: {app: notes}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: notes
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # otherwise drains hang while there is no majority
  selector: {matchLabels: {app: notes}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: notes
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: notes}
  minReplicas: 4 # three voters, and a spare to replace a dead one
  maxReplicas: 12 # times TENURE_POOL_MAX_CONNS must fit PostgreSQL's max_connections
  metrics:
    - type: Resource
      resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: notes
spec: # no replicas, so that applying this file does not undo the autoscaler's choice
  strategy: # never Recreate, which deletes all voters' disks
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector: {matchLabels: {app: notes}}
  template:
    metadata:
      labels: {app: notes}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 65 # more than --shutdown-timeout
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: {app: notes}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: notes
          image: notes:1
          args:
            - --seeds=notes-peers:7400
            - --failure-domain=$(HOST)
            - --data=/data
            - --admin=:9001
            - --tls-cert=/tls/node.crt
            - --tls-key=/tls/node.key
            - --tls-ca=/tls/ca.crt
            - --shutdown-delay=5s
            - --shutdown-timeout=60s
            - --log-json
          env:
            - name: HOST
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: TENURE_STORE # a PostgreSQL or S3 URL, because the pods share no volume
              valueFrom: {secretKeyRef: {name: notes-store, key: url}}
            - name: TENURE_POOL_MAX_CONNS # 12 pods take 72 of PostgreSQL's default 100 connections
              value: "6"
          ports:
            - {name: http, containerPort: 8001}
            - {name: node, containerPort: 7400}
            - {name: admin, containerPort: 9001}
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe: # fails only if the process does not respond at all
            httpGet: {path: /livez, port: admin}
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: tls, mountPath: /tls, readOnly: true}
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        fsGroup: 7400
        seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: data # the node, the open SQLite databases and 4 GiB of closed ones
          emptyDir: {}
        - name: tmp # for SQLite's sorts and VACUUM, 'tenure host' and 'tenure data'
          emptyDir: {}
        - name: tls
          secret: {secretName: notes-tls, defaultMode: 0440}
