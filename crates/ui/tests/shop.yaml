# Sample applications for the browser test. The node selector keeps their pods from being scheduled.
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: payments}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: uploads}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Retain, storageClassName: "", csi: {driver: disks.example.com, volumeHandle: uploads}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: cache}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete, storageClassName: "", csi: {driver: disks.example.com, volumeHandle: cache}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: uploads, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: uploads}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: cache, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: cache}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: catalog, namespace: shop}, data: {currency: EUR}}
---
{apiVersion: v1, kind: Service, metadata: {name: storefront, namespace: shop}, spec: {selector: {app: storefront}, ports: [{port: 80}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: storefront, namespace: shop}
spec:
  selector: {matchLabels: {app: storefront}}
  template:
    metadata: {labels: {app: storefront}}
    spec:
      nodeSelector: {pool: apps}
      containers: [{name: app, image: "registry.example/storefront:1.4.0"}]
      volumes: [{name: cache, persistentVolumeClaim: {claimName: cache}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout, namespace: payments}
spec:
  replicas: 2
  selector: {matchLabels: {app: checkout}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      nodeSelector: {pool: apps}
      containers:
      - name: app
        image: registry.example/checkout:2.41.0
        env: [{name: DB_POOL_SIZE, value: "40"}]
        resources: {limits: {cpu: "2"}}
