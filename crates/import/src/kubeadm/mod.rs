//! Finds a control plane or a node that kubeadm has set up. Its CNI plugin stays.

mod add_ons;
mod settings;
mod static_pod;

use std::path::{Path, PathBuf};

use ::settings::data_dir::kept::entries;
use anyhow::{Context, Result, ensure};
use machine::service::Manager;
use pki::issue::CertKeyPair;
use process::text::read;

use crate::draft::{Draft, Role, Survey};
use crate::host::{self, KUBELET_DIR, Process};
use crate::joining::{Joiner, NodeFiles};
use crate::keys::{self, Keys};
use crate::objects::{Objects, text};
use crate::options::Options;
use crate::{cluster, datastore};
use static_pod::{StaticPod, read_yaml};

const CONFIG_DIR: &str = "/etc/kubernetes";
const STOP: &str =
    "stop it with `systemctl stop kubelet; crictl stop $(crictl ps -q); crictl stopp $(crictl pods -q)`";

pub fn survey(draft: &mut Draft, options: &Options) -> Result<Survey> {
    let kubeconfig = read_yaml(&Path::new(CONFIG_DIR).join("kubelet.conf"))?;
    ensure!(
        !kubeconfig.is_null(),
        "kubeadm has not set this machine up: {CONFIG_DIR}/kubelet.conf is missing"
    );
    draft.files.doomed.push((CONFIG_DIR.into(), draft.config_dir.join("kubeadm")));
    let is_kubelet = |process: &Process| {
        process.is("kubelet")
            || (process.is("corten") && process.words.get(1).is_some_and(|it| it == "kubelet"))
    };
    let is_running = draft.check_stopped(is_kubelet, STOP, options.dry_run)?;

    let certificate = Path::new(KUBELET_DIR).join("pki/kubelet-client-current.pem");
    draft.config.set("node-name", keys::node_name(&certificate)?);
    let api_server = StaticPod::read("kube-apiserver")?;
    let is_server = !api_server.0.is_null();
    add_kubelet(draft, is_server)?;
    let keys = is_server.then(|| add_control_plane(draft, &api_server)).transpose()?;
    let role = match keys.filter(|_| options.server.is_none()) {
        Some(keys) => Role::FirstServer(first_server(draft, options, (&api_server, &keys), is_running)?),
        None => {
            let url =
                options.server.as_deref().unwrap_or(text(&kubeconfig["clusters"][0]["cluster"]["server"]));
            let files = NodeFiles {
                ca: Path::new(CONFIG_DIR).join("pki/ca.crt"),
                key: certificate.clone(),
                certificate,
            };
            Role::Joining(Box::new(Joiner::new(
                (&mut draft.config, &mut draft.report),
                url,
                files,
                is_server,
                is_running,
            )?))
        }
    };

    let mirrors = Path::new("/etc/containerd/certs.d");
    for registry in entries(mirrors)? {
        draft.files.copy(
            &registry,
            &draft.directory.containerd().join("certs.d").join(registry.strip_prefix(mirrors)?),
        )?;
    }
    draft
        .report
        .differs("pods run in Corten's runtime; of containerd's configuration, only certs.d is copied");
    let configured = read("/etc/containerd/config.toml".as_ref()).unwrap_or_default();
    let root = configured.lines().find_map(|line| {
        Some(line.strip_prefix("root")?.split_once('=')?.1.trim().trim_matches(['"', '\'']))
    });
    let has_unit = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"]
        .map(|it| Path::new(it).join("kubelet.service"));
    let service = match Manager::detect() {
        Some(Manager::Systemd) => has_unit.iter().any(|unit| unit.exists()).then_some("kubelet.service"),
        _ => Path::new("/etc/init.d/kubelet").exists().then_some("kubelet"),
    };
    Ok(Survey {
        role,
        containerd: Some(root.unwrap_or("/var/lib/containerd").into()),
        storage: None,
        has_proxy_rules: !draft.config.is_true("disable-kube-proxy"),
        services: service.into_iter().map(str::to_owned).collect(),
        proxies: Default::default(),
    })
}

fn add_kubelet(draft: &mut Draft, is_server: bool) -> Result<()> {
    let mut variables = host::Variables::new();
    for file in
        [&format!("{KUBELET_DIR}/kubeadm-flags.env"), "/etc/default/kubelet", "/etc/sysconfig/kubelet"]
    {
        variables.extend(host::read_variables(file.as_ref())?);
    }
    let lines = ["KUBELET_KUBEADM_ARGS", "KUBELET_EXTRA_ARGS"].iter().filter_map(|name| variables.get(*name));
    let words = Vec::from_iter(lines.flat_map(|line| line.split_whitespace()).map(str::to_owned));
    settings::add_kubelet_flags(&mut draft.config, &host::flags(&words));

    let file = read_yaml(&Path::new(KUBELET_DIR).join("config.yaml"))?;
    if let Some(domain) = file["clusterDomain"].as_str().filter(|_| is_server) {
        draft.config.set("cluster-domain", domain);
    }
    if let Some(own) = settings::own_kubelet_config(&file) {
        let path = draft.config_dir.join("kubelet.yaml");
        draft.files.add(path.clone(), apimachinery::codec::yaml::to_string(&own), 0o600);
        draft.config.add("kubelet-arg", format!("config={}", path.display()));
        draft.files.named.insert(path);
    }

    let (mut others, copies) = (entries(static_pod::FOLDER.as_ref())?, draft.config_dir.join("static-pods"));
    others.retain(|path| {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        !name.starts_with('.') && !static_pod::NAMES.contains(&&*name)
    });
    for path in &others {
        draft.files.copy(path, &copies.join(path.strip_prefix(static_pod::FOLDER)?))?;
        draft.config.add("kubelet-arg", format!("pod-manifest-path={}", copies.display()));
        draft.files.named.insert(copies.clone());
    }
    Ok(())
}

fn add_control_plane(draft: &mut Draft, api_server: &StaticPod) -> Result<Keys> {
    let (controllers, scheduler) =
        (StaticPod::read("kube-controller-manager")?, StaticPod::read("kube-scheduler")?);
    settings::add_control_plane(&mut draft.config, [api_server, &controllers, &scheduler]);
    draft.config.set("pod-network", "none");
    let path = |pod: &StaticPod, flag: &str| {
        pod.flag(flag).map(PathBuf::from).with_context(|| format!("the control plane has no --{flag}"))
    };
    let pair = |certificate: PathBuf| {
        let key = read(&certificate.with_extension("key"))
            .context("Corten issues its own certificates, and needs the CA's key")?;
        anyhow::Ok(CertKeyPair { certificate: read(&certificate)?, key })
    };
    let verifying = api_server.flags().into_iter().filter(|(name, _)| name == "service-account-key-file");
    let keys = Keys {
        ca: pair(Path::new(CONFIG_DIR).join("pki/ca.crt"))
            .or_else(|error| pair(path(&controllers, "cluster-signing-cert-file").map_err(|_| error)?))?,
        client_cas: read(&path(api_server, "client-ca-file")?)?,
        front_proxy_ca: pair(path(api_server, "requestheader-client-ca-file")?)?,
        service_account_keys: read(&path(api_server, "service-account-signing-key-file")?)?,
        service_account_public_keys: verifying.map(|(_, file)| read(file.as_ref())).collect::<Result<_>>()?,
    };
    // Every control plane has this key, and nothing else does. So the others can join without being given a token.
    let key = pki::encoding::signing_key(&keys.ca.key)?.serialize_der();
    let secret = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key), b"corten import");
    draft.config.set("token", hex::encode(secret));
    Ok(keys)
}

fn first_server(
    draft: &mut Draft,
    options: &Options,
    (api_server, keys): (&StaticPod, &Keys),
    is_running: bool,
) -> Result<Objects> {
    let local = StaticPod::read("etcd")?.flag("data-dir").map(PathBuf::from);
    let path = options
        .snapshot
        .clone()
        .or(local)
        .context("the cluster has an external etcd: give --snapshot with a snapshot of it")?;
    let contents = datastore::read(&path, is_running)?;
    let is_foreign = |key: &[u8]| !key.starts_with(b"/registry/") && key != b"compact_rev_key";
    let foreign = contents.keys.iter().filter(|kv| is_foreign(&kv.key));
    let first_parts = Vec::from_iter(foreign.filter_map(|kv| {
        Some(kv.key.split(|byte| *byte == b'/').find(|part| !part.is_empty())?.escape_ascii().to_string())
    }));
    let encryption =
        draft.config.get("encryption-provider-config").map(|file| read(file.as_ref())).transpose()?;
    let objects = draft.runtime.block_on(Objects::read(contents, encryption.as_deref()));
    let mut objects = objects.with_context(|| format!("reading {}; nothing was changed", path.display()))?;

    cluster::check_version(&objects, api_server.image_tag(), &mut draft.report)?;
    cluster::check_ca(&objects, &keys.ca.certificate, &mut draft.report);
    draft.report.step(format!("import {} objects from {}", objects.count(), path.display()));
    draft.report.differs_for("other programs' keys in etcd are not imported", first_parts);
    keys.add_to(draft)?;
    if draft.config.get("cluster-cidr").is_none() {
        draft
            .report
            .differs("the pod CIDR is not known, so Services may hide the addresses of pods that call them");
    }
    let names =
        api_server.flag("tls-cert-file").map(|file| keys::names_in(file.as_ref())).unwrap_or_default();
    cluster::add_server_names(names, &objects, draft);
    add_ons::replace(&mut objects, &mut draft.config, &mut draft.report);
    cluster::prepare(&mut objects, "kubeadm", is_running, draft);
    Ok(objects)
}
