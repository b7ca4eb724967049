#!/bin/bash
# Makes a sample with the release that is `corten` on PATH. See README.md.
set -euo pipefail
HERE=$(dirname "$(readlink -f "$0")") DATA=/var/lib/corten RECORD=/run/sample
CENTURY=876000h
export KUBECONFIG=$DATA/admin.conf

# start ARCHIVE COMMAND...
start() {
  mkdir -p $DATA/images; cp "$1" $DATA/images/busybox.tar
  corten "${@:2}" --detach
}

# A worker cannot renew an expired certificate, or learn a new CA once its own has expired. So its cluster gets a CA
# for a century, and its certificates are signed again for as long.
create_lasting_ca() {
  mkdir -p $DATA/pki
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36600 -subj /CN=kubernetes \
    -addext keyUsage=critical,digitalSignature,keyCertSign -keyout $DATA/pki/ca.key -out $DATA/pki/ca.crt
}

# extend_certificates CA_KEY
extend_certificates() {
  corten down
  for file in "$DATA"/pki/*-current.pem; do
    pair=$(openssl x509 -in "$file" -x509toreq -key "$file" -copy_extensions copy |
      openssl x509 -req -copy_extensions copy -CA $DATA/pki/ca.crt -CAkey "$1" -days 36500 && openssl pkey -in "$file")
    echo "$pair" >"$file"
  done
}

# Leaves a kept state, a rollout, a rotated key and a user. Since 0.3.0.
administer() {
  corten snapshot save /run/empty.db
  kubectl create secret generic only-in-kept-state --from-literal key=kept
  corten down; corten snapshot restore /run/empty.db; corten up --detach
  (umask 077; echo sample >$DATA/backup-password)
  corten config set snapshot-retention=7 backup-repository=$DATA/backups backup-password-file=$DATA/backup-password
  corten certificate rotate --encryption-key
  mkdir -p $RECORD
  # The CA certificate in the kubeconfig expires, and the token does not.
  corten user add maria --role view | grep -oP 'token: \K.*' >$RECORD/user-token
}

# Backs up as the Cluster page does, which leaves an operation. Since 0.3.0.
back_up() {
  local id operation
  id=$(kubectl create --raw /corten/v1/cluster/backups -f - <<<'{}' | grep -oP '"id": *"\K[^"]+')
  while operation=$(kubectl get --raw "/corten/v1/cluster/backups/$id"); [[ $operation = *'"state":"running"'* ]]; do
    sleep 1
  done
  [[ $operation = *'"state":"succeeded"'* ]] || { echo "$operation" >&2; exit 1; }
  echo "$id" >$RECORD/operation
}

# Stores what a user would, and records it as this release returns it.
fill() {
  mkdir -p $RECORD; cd $RECORD
  mkdir -p $DATA/manifests
  echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: from-manifest, namespace: default}}' >$DATA/manifests/own.yaml
  kubectl apply -f "$HERE/objects.yaml"
  kubectl wait --for=condition=Established crd/orders.example.com
  kubectl apply -f - <<<'{"apiVersion": "example.com/v1", "kind": "Order", "spec": {"tea": 2, "tip": 0.5},
    "metadata": {"name": "first", "namespace": "shop", "labels": {"sample": "yes"}}}'
  kubectl rollout status -n shop deployment/web --timeout=5m
  kubectl exec -n shop deployment/web -- sh -c 'echo stored >/data/index.html'
  kubectl create token -n shop reader --duration $CENTURY >./token
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=reader \
    -addext basicConstraints=CA:false -CA $DATA/pki/ca.crt -CAkey $DATA/pki/ca.key -keyout reader.key -out reader.crt
  corten snapshot save
  # The snapshot has the old price.
  kubectl patch -n shop configmap prices -p '{"data": {"tea": "4 €"}}'

  # Events, Leases, certificate requests and join tokens expire.
  local kinds
  kinds=$(kubectl api-resources --verbs=list,delete -o name | grep -vE '^(events|leases|certificatesigningrequests)\b' | paste -sd,)
  echo "$kinds" >kinds
  kubectl get "$kinds" -A -o jsonpath='{range .items[*]}{.kind} {.metadata.name} {.metadata.uid}{"\n"}{end}' |
    grep -v '^Secret bootstrap-token-' >uids
  kubectl get "$kinds" -A -l sample -o json >objects.json
}

# pack FILE: leaves out images, containers, logs and the reserve of disk space. The POSIX format keeps exact file
# times, without which a manifest would count as changed.
pack() {
  corten down
  mkdir -p $RECORD; cd /var/lib
  find corten \( -path 'corten/images/*' -o -path 'corten/logs/*' -o -name corten.runtime -o -name corten.reserve \
    -o -path corten/cni/bin -o -type s -o -path 'corten/containerd/*' ! -path '*/certs.d*' \) -prune -o -print | sort |
    tar --create --format=posix --pax-option=delete=atime,delete=ctime --sparse --numeric-owner \
      --no-recursion --files-from - --recursion -C /run sample | zstd -19 -f -o "$1"
}

"$@"
