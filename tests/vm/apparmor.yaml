# Pods that may mount unless AppArmor forbids it, and one whose profile is not loaded.
apiVersion: v1
kind: Pod
metadata: {name: default-profile}
spec:
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "3600"]
    securityContext: {capabilities: {add: [SYS_ADMIN]}}
---
apiVersion: v1
kind: Pod
metadata: {name: local-profile}
spec:
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "3600"]
    securityContext:
      capabilities: {add: [SYS_ADMIN]}
      appArmorProfile: {type: Localhost, localhostProfile: vm-test}
---
apiVersion: v1
kind: Pod
metadata: {name: missing-profile}
spec:
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "3600"]
    securityContext:
      appArmorProfile: {type: Localhost, localhostProfile: missing}
