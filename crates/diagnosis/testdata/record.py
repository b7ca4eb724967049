#!/usr/bin/env python3
"""Breaks a cluster, and records the states that the tests of this crate read.

Run it on the node of a new one-node cluster that you can throw away. The node must be named node1, and have the
image e2e.local/busybox:1. It takes three minutes.
"""
import datetime, http.server, json, os, subprocess, threading, time

KINDS = ("nodes,namespaces,pods,deployments,replicasets,statefulsets,daemonsets,cronjobs,jobs,services,endpointslices,"
         "ingresses,ingressclasses,pvc,pv,storageclasses,pdb,hpa,configmaps,secrets,events")
IMAGE = "e2e.local/busybox:1"


class Registry(http.server.BaseHTTPRequestHandler):
    """Has no image, and wants a password for those named private."""

    def do_GET(self):
        self.send_response(401 if "private" in self.path else 404)
        self.send_header("WWW-Authenticate", 'Basic realm="r"')
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


def kubectl(words, *more, check=True, stdin=None):
    return subprocess.run(["kubectl", *words.split(), *more], input=stdin, capture_output=True, text=True, check=check).stdout


def now():
    return datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")


def record(file, wanted):
    """The first line is the time, and each other one an object. A pod has its log in the field `log`."""
    lines, events = [], set()
    items, recorded = json.loads(kubectl("get -A -o json", KINDS))["items"], now()
    for item in filter(wanted, items):
        metadata = item["metadata"]
        metadata.get("annotations", {}).pop("kubectl.kubernetes.io/last-applied-configuration", None)
        if item["kind"] == "Event":
            key = (item["involvedObject"].get("uid"), item["reason"], item["message"][:20])
            if item["type"] != "Warning" or key in events:
                continue
            events.add(key)
        elif item["kind"] == "Pod" and item["spec"].get("nodeName") == "node1":
            item["log"] = kubectl("logs --tail=8 -n", metadata["namespace"], metadata["name"], check=False)
        elif item["kind"] == "Node":
            item["status"] = {key: item["status"][key] for key in ("allocatable", "conditions") if key in item["status"]}
        if metadata["name"] != "kube-root-ca.crt":
            lines.append(item)
    with open(file, "w") as out:
        out.writelines(json.dumps(line, separators=(",", ":")) + "\n" for line in [recorded, *lines])


os.chdir(os.path.dirname(os.path.abspath(__file__)))
threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", 5001), Registry).serve_forever, daemon=True).start()
for name in ["shop", "limits", "strict", "leaving", "far"]:
    kubectl("create namespace", name)
kubectl("label namespace strict pod-security.kubernetes.io/enforce=restricted")
kubectl("-n limits create quota small --hard=pods=0")
time.sleep(2)
for name in ["limits", "strict"]:
    kubectl(f"-n {name} create deployment api --replicas=2 --image={IMAGE}")
kubectl("-n leaving create configmap held")
kubectl("-n leaving patch configmap held -p", '{"metadata":{"finalizers":["example.com/cleanup"]}}')
kubectl("delete namespace leaving --wait=false")
kubectl("-n shop apply -f broken.yaml")
kubectl("-n shop rollout status deployment/rollout deployment/web statefulset/keep")
kubectl("-n shop set image deployment/rollout app=127.0.0.1:5001/missing:2")
kubectl(f"-n shop set image statefulset/corrected app={IMAGE}")
kubectl("-n shop delete configmap held --wait=false")
time.sleep(100)
record("broken.jsonl", lambda item: True)

# The second state has only what changes: node1 is drained, and node2, which has no kubelet, stops reporting.
kubectl("create -f -", stdin=json.dumps({
    "apiVersion": "v1", "kind": "Node", "metadata": {"name": "node2"},
    "status": {"allocatable": {"pods": "9"}, "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": now()}]}}))
kubectl("drain node1 --timeout=6s --pod-selector", "app in (keep,web)", check=False)
kubectl(f"-n far create deployment api --replicas=0 --image={IMAGE}")
kubectl("-n far patch deployment api -p", '{"spec":{"replicas":2,"template":{"spec":{"nodeName":"node2"}}}}')
kubectl("wait node/node2 --for=condition=Ready=Unknown --timeout=2m")
time.sleep(5)
record("drained.jsonl", lambda item: item["kind"] == "Node" or item["metadata"].get("namespace") == "far"
       or item["kind"] != "Event" and item["metadata"]["name"] in ("keep", "keep-0"))
