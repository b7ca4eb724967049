# Only labelled namespaces are matched, so that nothing else depends on the server. The server fills in caBundle.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: webhook-example
webhooks:
- name: team.webhook-example.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5
  reinvocationPolicy: IfNeeded
  clientConfig:
    service: {namespace: webhook-example, name: policy, path: /mutate}
  namespaceSelector:
    matchLabels: {webhook-example: enabled}
  rules:
  - operations: [CREATE]
    apiGroups: [""]
    apiVersions: [v1]
    resources: [pods]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: webhook-example
webhooks:
- name: images.webhook-example.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5
  clientConfig:
    service: {namespace: webhook-example, name: policy, path: /validate}
  namespaceSelector:
    matchLabels: {webhook-example: enabled}
  matchConditions:
  - name: not-the-nodes-own
    expression: "!('system:nodes' in request.userInfo.groups)"
  rules:
  - operations: [CREATE, UPDATE]
    apiGroups: [""]
    apiVersions: [v1]
    resources: [pods, pods/ephemeralcontainers]
