//! Tests of the Helm chart. `control_plane` installs it on a real API server, which has no kubelet.
//! The others render it with `helm template`, and run its pods in Linux namespaces.

mod chart;
mod control_plane;
mod lifecycle;
mod pod;
mod release;
