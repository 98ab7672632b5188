//! Queries for the past state of keys and Kubernetes objects.

pub mod state_view;
