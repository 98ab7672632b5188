//! Tests the operator on a real API server, with running pods and real etcd members.

mod annotations;
mod api_groups;
mod backup_requests;
mod faults;
mod freshness;
mod hostile;
mod lifecycle;
mod network_policies;
mod offsite;
mod platforms;
mod sidecar;
mod upstream_api;
