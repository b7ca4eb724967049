const IMAGE = process.env.CORTEN_TEST_IMAGE;

/** If it is ever parsed as HTML, the page has an element with this class. */
export const MARKUP = "<img class=injected src=x onerror=alert(1)>";

export const SHOP = `apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: ${IMAGE}
        env: [{name: MODE, value: healthy}]
        command: [sh, -c]
        args:
        - |
          [ $MODE = healthy ] || { echo "unknown mode $MODE"; exit 3; }
          echo "started $HOSTNAME"
          echo '{"level":"warn","msg":"slow request","path":"/cart"}'
          exec sleep 3600
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 80}]}
`;

const marked = (name) => ({ name, annotations: { note: MARKUP } });
const text = { type: "string", description: MARKUP };

export const MARKED_OBJECTS = [
  { apiVersion: "v1", kind: "ConfigMap", metadata: marked("marked"), data: { page: MARKUP } },
  { apiVersion: "v1", kind: "Secret", metadata: marked("marked"), stringData: { page: MARKUP } },
  { apiVersion: "rbac.authorization.k8s.io/v1", kind: "Role", metadata: marked(MARKUP) },
  {
    apiVersion: "v1",
    kind: "Pod",
    metadata: marked("marked"),
    spec: {
      restartPolicy: "Never",
      containers: [
        {
          name: "c",
          image: IMAGE,
          command: [
            "sh",
            "-c",
            `echo '${MARKUP}'; echo '${JSON.stringify({ level: MARKUP, msg: MARKUP, [MARKUP]: MARKUP })}'; exit 1`,
          ],
        },
      ],
    },
  },
  {
    apiVersion: "v1",
    kind: "Event",
    metadata: { name: "marked" },
    involvedObject: { apiVersion: "v1", kind: "ConfigMap", namespace: "default", name: "marked" },
    type: "Warning",
    reason: MARKUP,
    message: MARKUP,
    source: { component: MARKUP },
  },
  {
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: "widgets.example.com" },
    spec: {
      group: "example.com",
      scope: "Namespaced",
      names: { kind: "Widget", plural: "widgets" },
      versions: [
        {
          name: "v1",
          served: true,
          storage: true,
          additionalPrinterColumns: [{ name: MARKUP, jsonPath: ".text", ...text }],
          schema: {
            openAPIV3Schema: {
              type: "object",
              description: MARKUP,
              properties: { text, status: { type: "object", "x-kubernetes-preserve-unknown-fields": true } },
            },
          },
        },
      ],
    },
  },
];

export const MARKED_WIDGET = {
  apiVersion: "example.com/v1",
  kind: "Widget",
  metadata: marked("marked"),
  text: MARKUP,
  status: { conditions: [{ type: MARKUP, status: MARKUP, message: MARKUP }, null] },
};

const sleeper = (name) => ({
  name,
  image: IMAGE,
  command: ["sh", "-c", `echo "log of ${name}"; exec sleep 3600`],
  env: [{ name: "NAME", value: name }],
});

/** Its second container is the default one, and it names a ConfigMap that does not exist. */
export const TWO_CONTAINERS = JSON.stringify({
  apiVersion: "v1",
  kind: "Pod",
  metadata: { name: "two", annotations: { "kubectl.kubernetes.io/default-container": "app" } },
  spec: {
    terminationGracePeriodSeconds: 0,
    containers: [
      sleeper("proxy"),
      { ...sleeper("app"), envFrom: [{ configMapRef: { name: "absent", optional: true } }] },
    ],
  },
});
