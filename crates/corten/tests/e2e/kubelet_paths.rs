//! Upstream's paths below `/var/lib/kubelet`, and mount propagation.
