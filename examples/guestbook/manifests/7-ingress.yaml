apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  namespace: guestbook
spec:
  rules:
  # Every name under localhost leads to this machine.
  - host: guestbook.localhost
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service: {name: web, port: {name: http}}
