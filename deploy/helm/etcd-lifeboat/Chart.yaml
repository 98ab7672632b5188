apiVersion: v2
name: etcd-lifeboat
description: Automated, verified etcd backups on every control-plane node
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: '>=1.30.0-0'
