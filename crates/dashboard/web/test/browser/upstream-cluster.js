// Starts a cluster without any part of Corten: Debian's etcd and containerd, and the programs in UPSTREAM_PROGRAMS.
// They use fixed ports and paths, so the caller provides a machine and a network of their own.

import { execFileSync, spawn } from "node:child_process";
import { mkdirSync, openSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { eventually, kubectl } from "./harness.js";

const { UPSTREAM_PROGRAMS, CORTEN_DATA_DIR, HOME } = process.env;
const ETC = "/etc/kubernetes";
const PKI = `${ETC}/pki`;
const ADDRESS = "192.0.2.2";
const ETCD = "http://127.0.0.1:2379";
export const NODE = "upstream";

function run(program, words) {
  return execFileSync(program, words.split(/\s+/), { encoding: "utf8", stdio: "pipe" });
}

function start(program, words) {
  const log = `${HOME}/${program.split("/").pop()}.log`;
  const file = openSync(log, "w");
  const child = spawn(program, words.split(/\s+/), { stdio: ["ignore", file, file] });
  child.unref();
  process.on("exit", (code) => {
    child.kill("SIGKILL");
    if (code) console.log(`=== ${log}\n${readFileSync(log, "utf8").split("\n").slice(-8).join("\n")}`);
  });
}

function writeJson(path, value) {
  mkdirSync(path.replace(/[^/]+$/, ""), { recursive: true });
  writeFileSync(path, JSON.stringify(value));
  return path;
}

export function compactEtcd(revision) {
  return fetch(`${ETCD}/v3/kv/compaction`, { method: "POST", body: JSON.stringify({ revision }) });
}

/** `apiServerFlags` are added to the API server's. */
async function startControlPlane(apiServerFlags) {
  const apiVersion = "kubeadm.k8s.io/v1beta4";
  const kubeadm = `${UPSTREAM_PROGRAMS}/kubeadm`;
  const documents = [
    {
      apiVersion,
      kind: "InitConfiguration",
      localAPIEndpoint: { advertiseAddress: ADDRESS },
      nodeRegistration: { name: NODE, criSocket: "unix:///run/containerd/containerd.sock" },
    },
    {
      apiVersion,
      kind: "ClusterConfiguration",
      // Without a version, kubeadm would look one up.
      kubernetesVersion: run(kubeadm, "version -o short").trim(),
      encryptionAlgorithm: "ECDSA-P256",
    },
  ];
  writeFileSync(`${HOME}/kubeadm.yaml`, documents.map((one) => `---\n${JSON.stringify(one)}\n`).join(""));
  for (const phase of ["certs", "kubeconfig"]) run(kubeadm, `init phase ${phase} all --config=${HOME}/kubeadm.yaml`);
  process.env.KUBECONFIG = `${ETC}/super-admin.conf`;
  start("etcd", `--data-dir=${HOME}/etcd`);
  start(
    `${UPSTREAM_PROGRAMS}/kube-apiserver`,
    `--etcd-servers=${ETCD} --advertise-address=${ADDRESS} --service-cluster-ip-range=10.96.0.0/16
    --authorization-mode=Node,RBAC --client-ca-file=${PKI}/ca.crt --kubelet-preferred-address-types=InternalIP
    --tls-cert-file=${PKI}/apiserver.crt --tls-private-key-file=${PKI}/apiserver.key
    --service-account-key-file=${PKI}/sa.pub --service-account-signing-key-file=${PKI}/sa.key
    --service-account-issuer=https://kubernetes.default.svc ${apiServerFlags}`,
  );
  await eventually(() => kubectl("get --raw /readyz"));
  const shared = `--kubeconfig=${process.env.KUBECONFIG} --leader-elect=false --secure-port=0`;
  start(`${UPSTREAM_PROGRAMS}/kube-controller-manager`, `${shared} --root-ca-file=${PKI}/ca.crt`);
  start(`${UPSTREAM_PROGRAMS}/kube-scheduler`, shared);
}

async function startRuntime() {
  const bridge = { type: "bridge", ipam: { type: "host-local", subnet: "10.244.0.0/24" } };
  writeJson("/etc/cni/net.d/pods.conflist", { cniVersion: "0.4.0", name: "pods", plugins: [bridge] });
  writeFileSync(
    `${HOME}/containerd.toml`,
    `version = 2
    [plugins."io.containerd.grpc.v1.cri"]
    restrict_oom_score_adj = true
    sandbox_image = "e2e.local/pause:1"
    cni.bin_dir = "/usr/lib/cni"`,
  );
  start("containerd", `--config=${HOME}/containerd.toml`);
  for (const name of readdirSync(`${CORTEN_DATA_DIR}/images`)) {
    await eventually(() => run("ctr", `--namespace=k8s.io images import ${CORTEN_DATA_DIR}/images/${name}`));
  }
}

export async function startUpstreamCluster(apiServerFlags) {
  await Promise.all([startControlPlane(apiServerFlags), startRuntime()]);
  const config = writeJson(`${HOME}/kubelet.json`, {
    apiVersion: "kubelet.config.k8s.io/v1beta1",
    kind: "KubeletConfiguration",
    authentication: { anonymous: { enabled: true } },
    authorization: { mode: "AlwaysAllow" },
    cgroupDriver: "cgroupfs",
    failSwapOn: false,
    // The disk may be nearly full.
    evictionHard: { "nodefs.available": "100Mi" },
    imageGCHighThresholdPercent: 100,
  });
  start(
    `${UPSTREAM_PROGRAMS}/kubelet`,
    `--config=${config} --kubeconfig=${ETC}/kubelet.conf --hostname-override=${NODE} --node-ip=${ADDRESS}`,
  );
  await eventually(() => kubectl(`wait node/${NODE} --for=condition=Ready`));
  await eventually(() => kubectl("get serviceaccount/default"));
}
