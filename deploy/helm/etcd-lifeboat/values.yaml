# Image for the operator and the pods it creates.
image: etcd-lifeboat:0.1.0
# Pull the image from a different registry, such as the mirror registry.example:5000/tools.
registry: ""
# Pin the image to a digest (sha256:...), which takes precedence over its tag.
digest: ""
# Image pull Secrets in the operator's namespace, such as [{name: registry}].
imagePullSecrets: []
# Install the lifeboat.etcd.io CRDs. Set this to true for all new installations.
crds: false
# Install on OpenShift, adding SecurityContextConstraints. If crds is false, the operator runs in
# the openshift-etcd namespace, as in earlier versions.
openshift: false
# Install on MicroShift, adding SecurityContextConstraints.
microshift: false
# Let Prometheus scrape the operator and all backup servers over TLS, and install alerts and a
# Grafana dashboard. Requires the Prometheus Operator CRDs.
monitoring: false
# Base URL of the manual, used in the runbook_url annotation of each alert.
docsUrl: docs
# Additional host directories to mount, for API server files outside the default mounts, such as
# /srv/audit.
nodeDirectories: []
# etcd image that nightly restore drills start in a Job, such as registry.k8s.io/etcd:3.6.6-0. If
# it is empty, drills do not start etcd.
drillImage: ""
