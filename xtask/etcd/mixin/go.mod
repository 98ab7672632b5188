// etcd's monitoring mixin, whose alerts the tests run in Prometheus.
module lifeboat.test/etcd-mixin

go 1.26.0

require go.etcd.io/etcd/v3 v3.6.8
