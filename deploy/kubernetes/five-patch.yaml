# A patch for embedded/muster.yaml: five daemons in place of three. It restarts no pod. Before you take it
# out again, follow docs/operate-kubernetes.md#remove-pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-members
  namespace: muster
data:
  MUSTER_ETCD_INITIAL_CLUSTER: "muster-0=https://muster-0.muster.muster.svc:2380,\
    muster-1=https://muster-1.muster.muster.svc:2380,\
    muster-2=https://muster-2.muster.muster.svc:2380,\
    muster-3=https://muster-3.muster.muster.svc:2380,\
    muster-4=https://muster-4.muster.muster.svc:2380"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: muster
  namespace: muster
spec:
  replicas: 5
