# Admits only the connections that the pods of deployment.yaml or service.yaml need. Change the two
# namespaces to yours. If you also limit egress, allow DNS, the store, and the service's own pods.
#
# A mesh delivers all its traffic to one port: 4143 for Linkerd, and 15008 for Istio's ambient mode.
# Only the mesh's own policy can then tell a pod's ports apart. Without a mesh, nothing listens there.
# Istio's ambient mode also gives the kubelet's probes a fixed source, which some network plugins block.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: notes
spec:
  podSelector: {matchLabels: {app: notes}}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {matchLabels: {app: notes}}}] # on the node's port and the HTTP port, or the mesh's
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress}}}]
      ports: [{port: http}, {port: 4143}, {port: 15008}]
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
      ports: [{port: admin}, {port: 4143}, {port: 15008}]
    - from: # the kubelet's probes in Istio's ambient mode
        - ipBlock: {cidr: 169.254.7.127/32}
        - ipBlock: {cidr: "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"}
      ports: [{port: admin}]
