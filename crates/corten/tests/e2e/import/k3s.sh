# shellcheck shell=sh
# Builds what a stopped k3s leaves on a machine, without k3s: upstream's API server runs with k3s's flags and keys over
# Debian's etcd, whose keys are then written as kine's rows. `cargo xtask bench import` uses it too.
K3S=/var/lib/rancher/k3s
TLS=$K3S/server/tls
ETCD=http://127.0.0.1:23790

# make_key FILE
make_key() { openssl ecparam -name prime256v1 -genkey -noout -out "$1"; }

# issue CA FILE SUBJECT EXTENSIONS. As in k3s, the file also has the CA.
issue() {
    make_key "$2.key"
    printf '%b\n' "$4" > extensions
    openssl req -new -key "$2.key" -subj "$3" |
        openssl x509 -req -days 365 -CA "$TLS/$1.crt" -CAkey "$TLS/$1.key" -extfile extensions 2> /dev/null |
        cat - "$TLS/$1.crt" > "$2.crt"
}

# make_agent DIRECTORY NODE
make_agent() {
    mkdir -p "$1"
    cp $TLS/server-ca.crt $TLS/client-ca.crt "$1"
    issue client-ca "$1/client-kubelet" "/O=system:nodes/CN=system:node:$2" extendedKeyUsage=clientAuth
}

make_keys() {
    mkdir -p $TLS $K3S/server/cred $K3S/server/db $K3S/server/manifests /etc/rancher/k3s
    for ca in server client request-header; do
        make_key "$TLS/$ca-ca.key"
        openssl req -x509 -days 3650 -key "$TLS/$ca-ca.key" -subj "/CN=k3s-$ca-ca@1700000000" -out "$TLS/$ca-ca.crt" \
            -addext keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign
    done
    openssl genrsa -traditional -out $TLS/service.key 2048
    issue client-ca $TLS/client-admin /O=system:masters/CN=system:admin extendedKeyUsage=clientAuth
    issue server-ca $TLS/serving-kube-apiserver /CN=kube-apiserver \
        'extendedKeyUsage=serverAuth\nsubjectAltName=DNS:localhost,DNS:old.example,IP:127.0.0.1,IP:10.43.0.1'
    make_agent $K3S/agent "$(hostname)"
    printf 'secret,node,node,k3s:agent\nsecret,server,server,k3s:server\n' > $K3S/server/cred/passwd
    echo "K10$(sha256sum < $TLS/server-ca.crt | cut -c-64)::server:secret" > $K3S/server/token
    cat > $K3S/server/cred/encryption-config.json << END
{"kind":"EncryptionConfiguration","apiVersion":"apiserver.config.k8s.io/v1","resources":[{"resources":["secrets"],
"providers":[{"aescbc":{"keys":[{"name":"aescbckey","secret":"$(openssl rand -base64 32)"}]}},{"identity":{}}]}]}
END
    cat > /etc/rancher/k3s/k3s.yaml << END
apiVersion: v1
kind: Config
current-context: default
contexts: [{name: default, context: {cluster: default, user: default}}]
clusters:
- {name: default, cluster: {server: "https://127.0.0.1:6443", certificate-authority-data: $(base64 -w0 $TLS/server-ca.crt)}}
users:
- name: default
  user: {client-certificate-data: $(base64 -w0 $TLS/client-admin.crt), client-key-data: $(base64 -w0 $TLS/client-admin.key)}
END
    cp /etc/rancher/k3s/k3s.yaml old.conf
}

# start_k3s KUBE-APISERVER. The kubeconfig is old.conf.
start_k3s() {
    make_keys
    etcd --data-dir etcd --listen-client-urls $ETCD --advertise-client-urls $ETCD --listen-peer-urls http://127.0.0.1:23800 \
        > etcd.log 2>&1 < /dev/null &
    echo $! > pids
    "$1" --etcd-servers $ETCD --allow-privileged --anonymous-auth=false --authorization-mode Node,RBAC \
        --api-audiences https://kubernetes.default.svc.cluster.local,k3s --client-ca-file $TLS/client-ca.crt \
        --service-account-issuer https://kubernetes.default.svc.cluster.local --service-cluster-ip-range 10.43.0.0/16 \
        --service-account-key-file $TLS/service.key --service-account-signing-key-file $TLS/service.key \
        --tls-cert-file $TLS/serving-kube-apiserver.crt --tls-private-key-file $TLS/serving-kube-apiserver.key \
        --requestheader-client-ca-file $TLS/request-header-ca.crt --requestheader-allowed-names system:auth-proxy \
        --requestheader-username-headers X-Remote-User --enable-admission-plugins NodeRestriction \
        --encryption-provider-config $K3S/server/cred/encryption-config.json > apiserver.log 2>&1 < /dev/null &
    echo $! >> pids
    until corten kubectl --kubeconfig old.conf get --raw /readyz > /dev/null 2>&1; do
        kill -0 $! || { tail etcd.log apiserver.log; exit 1; }
        sleep 0.3
    done
    corten kubectl --kubeconfig old.conf create configmap -n kube-system kube-root-ca.crt --from-file ca.crt=$TLS/server-ca.crt >&2
}

# Each key gets an outdated row, and each ConfigMap a deleted twin. Only the WAL has the rows that count.
kine_rows() {
    echo "PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0;
        CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER, deleted INTEGER,
            create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
        CREATE INDEX kine_name_id_index ON kine (name, id);
        CREATE UNIQUE INDEX kine_name_prev_revision_uindex ON kine (name, prev_revision);
        CREATE TEMP TABLE dump (name TEXT, value BLOB); BEGIN;"
    corten etcdctl --endpoints $ETCD get --prefix / --hex | tr -d '\\x' | paste - - |
        sed "s/\(.*\)\t\(.*\)/INSERT INTO dump VALUES (CAST(x'\1' AS TEXT), x'\2');/"
    echo "INSERT INTO kine SELECT NULL, 'compact_rev_key', 1, 0, 0, 0, 0, x'', NULL;
        INSERT INTO kine SELECT NULL, '/registry/health', 1, 0, 0, 1, 0, '{\"health\":\"true\"}', NULL;
        INSERT INTO kine SELECT NULL, name, 1, 0, 0, 0, 0, 'outdated', NULL FROM dump;
        INSERT INTO kine SELECT NULL, name || '-deleted', 1, 0, 0, 0, 0, value, NULL FROM dump WHERE name LIKE '/registry/configmaps/%';
        COMMIT; PRAGMA wal_checkpoint(TRUNCATE);
        INSERT INTO kine SELECT NULL, name, 0, 0, id, id, IIF(name LIKE '/registry/events/%', 3660, 0), dump.value, kine.value
            FROM dump JOIN kine USING (name);
        INSERT INTO kine SELECT NULL, name, 0, 1, id, id, 0, value, value FROM kine WHERE name LIKE '%-deleted';"
    echo ".system cp live.db $K3S/server/db/state.db; cp live.db-wal $K3S/server/db/state.db-wal"
    echo ".system cp live.db-shm $K3S/server/db/state.db-shm"
}

# As k3s-killall.sh does it. etcd's directory stays in ./etcd.
kill_k3s() {
    kine_rows | sqlite3 -bail live.db > /dev/null
    xargs kill -9 < pids
}
