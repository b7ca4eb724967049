# The files are finished: nothing is stripped, compressed or linked by build ID.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: corten
Version: @VERSION@
Release: 1
Summary: Kubernetes in one binary
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= @GLIBC@
Requires: libgcc_s.so.1()(64bit)
Requires: (runc or containerd.io or moby-runc)
Requires: nftables
Requires: (container-selinux if selinux-policy-targeted)
Recommends: dbus
Recommends: crun
Recommends: passt
Recommends: (iptables or iptables-nft)
# With less, dnf would remove them from a node that runs on containerd.
Recommends: (containerd or containerd.io or moby-containerd)
Recommends: (containernetworking-plugins or kubernetes-cni or cni-plugins)

%description
The store, the API server, the controllers, the scheduler, the kubelet, the
Service proxy and the cluster DNS. "corten install" starts a cluster as a
service. The components' own names are links in /usr/lib/corten/bin.

%install
cp -a "%{_sourcedir}/usr" "%{buildroot}/"

%post -f %{_sourcedir}/postinst

%preun -f %{_sourcedir}/prerm

%files
%defattr(-, root, root, -)
/usr/bin/corten
/usr/lib/corten
/usr/share/bash-completion/completions/corten
/usr/share/fish/vendor_completions.d/corten.fish
/usr/share/zsh/site-functions/_corten
/usr/share/doc/corten
/usr/share/man/man1/*
