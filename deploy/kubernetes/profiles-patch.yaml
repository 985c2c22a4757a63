# A patch for embedded/muster.yaml, with secure.yaml and the Secrets of docs/deploy-containers.md#kubernetes. It adds
# what the nodes of `muster cluster init` have: profiles, and TLS and a login for the web page and the metrics. kustomization.yaml applies it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: muster
  namespace: muster
spec:
  template:
    spec:
      containers:
        - name: muster
          env:
            - {name: MUSTER_ETCD_VIEWER_CACERT, value: /etc/muster/tls/viewer-ca.pem}
            - {name: MUSTER_ETCD_PROFILE_CACERT, value: /etc/muster/tls/profile-ca.pem}
            - {name: MUSTER_HTTP_TLS, value: "true"}
            - {name: MUSTER_HTTP_LOGIN, value: "true"}
          startupProbe: {httpGet: {scheme: HTTPS}}
          readinessProbe: {httpGet: {scheme: HTTPS}}
          livenessProbe: {httpGet: {scheme: HTTPS}}
