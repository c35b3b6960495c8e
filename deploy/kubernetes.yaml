# A cluster of three nodes that others reach at tenure-0.tenure.NAMESPACE:7400 and so on
# (give clients all of them: behind one name they can't leave a node that is cut off).
# All pods have the same arguments: the first three found the cluster, a later one (scale
# to five) joins it, and one that lost its volume is let in again by itself.
#
# Before: an image with the program 'tenure' (go build ./cmd/tenure), and the secret
#   tenure cert ca && tenure cert node node && tenure cert client admin
#   kubectl create secret generic tenure-tls --from-file=node.crt --from-file=node.key --from-file=ca.crt
apiVersion: v1
kind: Service
metadata:
  name: tenure
spec:
  clusterIP: None # each pod has a name of its own
  publishNotReadyAddresses: true # nodes find each other before they can serve
  selector: {app: tenure}
  ports: [{name: tenure, port: 7400}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tenure
spec:
  maxUnavailable: 1 # so that a majority stays
  selector: {matchLabels: {app: tenure}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tenure
spec:
  serviceName: tenure
  replicas: 3
  podManagementPolicy: Parallel # all of the list have to be up the first time
  selector: {matchLabels: {app: tenure}}
  template:
    metadata:
      labels: {app: tenure}
    spec:
      terminationGracePeriodSeconds: 30
      affinity: # a host that dies must not take a majority along
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: tenure}}
      containers:
        - name: tenure
          image: tenure:0.2.0
          command: [tenure, serve]
          args:
            - --id=$(POD)
            - --data=/data
            - --listen=0.0.0.0:7400
            - --advertise=$(POD).tenure:7400
            - --peers=tenure-0=tenure-0.tenure:7400,tenure-1=tenure-1.tenure:7400,tenure-2=tenure-2.tenure:7400
            - --tls-cert=/tls/node.crt
            - --tls-key=/tls/node.key
            - --tls-ca=/tls/ca.crt
            - -o=json
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports: [{name: tenure, containerPort: 7400}]
          # Ready is who has its role and has caught up: a rolling update waits for it,
          # and so never outruns the majority. There is no liveness probe: without a
          # majority all pods are unready, and restarting them would help nobody.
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
      volumes:
        - name: tls
          secret: {secretName: tenure-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 2Gi}}
