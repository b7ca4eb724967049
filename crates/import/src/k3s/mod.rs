//! Finds a k3s server or agent in the layout of its install script.
//!
//! ```text
//! /etc/rancher/k3s/       config.yaml, config.yaml.d/, registries.yaml
//! /var/lib/rancher/k3s/   the data directory
//!   server/               db/state.db or db/etcd/, tls/, cred/, token, manifests/, static/
//!   agent/                client-kubelet.crt, server-ca.crt, containerd/, pod-manifests/
//!   storage/              the local-path volumes
//! ```

mod add_ons;
mod arguments;
mod bootstrap;
mod kubelet_config;
mod local_path;
mod manifests;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod traefik;

use std::path::{Path, PathBuf};

use ::settings::data_dir::kept::entries;
use anyhow::{Context, Result, bail, ensure};
use machine::{encryption_file, resolve};
use ordered::CollectOrdered;

use crate::draft::{Draft, Role, Survey};
use crate::host::Process;
use crate::joining::{Joiner, NodeFiles};
use crate::objects::{Objects, annotation, fields, text};
use crate::options::Options;
use crate::{cluster, datastore, files, keys, old_kubelet};
use add_ons::{Editor, PACKAGED};
use bootstrap::Bootstrap;
use local_path::Places;
use manifests::Manifests;

const CONFIG_DIR: &str = "/etc/rancher/k3s";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
const CREDENTIAL_PROVIDERS: &str = "/var/lib/rancher/credentialprovider";

struct K3s<'a> {
    draft: &'a mut Draft,
    options: &'a Options,
    data: PathBuf,
    is_running: bool,
    /// Whether its flags are known from its service.
    has_service: bool,
    /// The value of `--default-local-storage-path`.
    storage: Option<&'a Path>,
}

pub fn survey(
    draft: &mut Draft,
    options: &Options,
    from: Option<&Path>,
    storage: Option<&Path>,
) -> Result<Survey> {
    let services = service::find("/".as_ref())?;
    let none = service::Service::default();
    let service = services.first().unwrap_or(&none);
    draft.config =
        arguments::merge(&service.words, &service.variables, &Path::new(CONFIG_DIR).join("config.yaml"))?;
    let data =
        std::path::absolute(from.unwrap_or(draft.config.get("data-dir").unwrap_or(DATA_DIR).as_ref()))?;
    ensure!(
        data.join("server").is_dir() || data.join("agent").is_dir(),
        "{} is not the data directory of a k3s: --from names another",
        data.display()
    );
    let real = data.canonicalize()?;
    let copies = draft.config_dir.join("k3s");
    draft.files.doomed.extend([
        (CONFIG_DIR.into(), draft.config_dir.clone()),
        (data.clone(), copies.clone()),
        (real.clone(), copies),
    ]);
    for path in [draft.directory.root.clone(), draft.directory.volumes(), draft.directory.store()] {
        ensure!(
            !draft.files.is_doomed(&path),
            "uninstalling k3s would delete {}: give another --data-dir",
            path.display()
        );
    }

    let is_own = |process: &Process| {
        let runs_node = process.words.get(1).is_some_and(|word| word == "server" || word == "agent");
        (process.is("k3s") && runs_node)
            || (process.program.starts_with(real.join("data")) && !process.is("kubectl"))
    };
    let is_running =
        draft.check_stopped(is_own, "k3s-killall.sh stops k3s and its containers", options.dry_run)?;
    let is_server = service
        .words
        .first()
        .map_or(data.join("server/tls").exists() || data.join("server/db").exists(), |word| word == "server");
    let mut k3s = K3s { draft, options, data, is_running, has_service: !services.is_empty(), storage };
    let role = k3s.role(is_server || options.snapshot.is_some())?;
    k3s.add_node_files()?;

    let K3s { draft, data, .. } = k3s;
    let has_containerd =
        draft.config.get("container-runtime-endpoint").is_none() && !draft.config.is_true("disable-agent");
    if draft.config.get("container-runtime-endpoint").is_some() {
        draft
            .report
            .differs("k3s's stopped pods keep theirs from starting again: remove them with crictl rmp --all");
    }
    let nodes = match &role {
        Role::FirstServer(objects) => {
            Vec::from_iter(objects.below("minions/").flat_map(cluster::internal_addresses))
        }
        Role::Joining(_) => Vec::new(),
    };
    Ok(Survey {
        role,
        containerd: Some(data.join("agent/containerd")).filter(|root| has_containerd && root.exists()),
        storage: Some(data.join("storage")),
        // k3s-killall.sh removes only the rules of iptables.
        has_proxy_rules: matches!(
            draft.config.argument("kube-proxy-arg", "proxy-mode"),
            Some("nftables" | "ipvs")
        ),
        proxies: settings::proxies(&service.variables, &draft.config, &nodes),
        services: services.iter().map(|service| service.name.clone()).collect(),
    })
}

impl K3s<'_> {
    fn role(&mut self, is_server: bool) -> Result<Role> {
        let (config, options) = (&mut self.draft.config, self.options);
        let certificate = self.data.join("agent/client-kubelet.crt");
        let name = match certificate.exists() {
            true => keys::node_name(&certificate)?,
            false => resolve::node_name(config.get("node-name"))?,
        };
        config.set("node-name", name);
        let joined = config.get("server").filter(|_| !options.cluster_init && options.snapshot.is_none());
        let Some(url) = options.server.as_deref().or(joined).map(str::to_owned) else {
            ensure!(is_server, "this is an agent, and its server is not known: give --server URL");
            return self.first_server().map(Role::FirstServer);
        };
        self.translate_settings(is_server)?;
        if is_server {
            // These come from the first server, where an add-on may have stayed.
            self.draft.config.take("disable");
            self.add_server_files()?;
            self.add_tokens(&Bootstrap::read(&[], &[], &self.data.join("server"))?);
        }
        let files = NodeFiles {
            ca: self.data.join(if is_server { "server/tls/server-ca.crt" } else { "agent/server-ca.crt" }),
            key: certificate.with_extension("key"),
            certificate,
        };
        Ok(Role::Joining(Box::new(Joiner::new(
            (&mut self.draft.config, &mut self.draft.report),
            &url,
            files,
            is_server,
            self.is_running,
        )?)))
    }

    fn datastore(&self) -> Result<PathBuf> {
        let config = &self.draft.config;
        let external =
            config.get("datastore-endpoint").or(config.argument("kube-apiserver-arg", "etcd-servers"));
        let (etcd, sqlite) = (self.data.join("server/db/etcd"), self.data.join("server/db/state.db"));
        match (&self.options.snapshot, external.map(|url| url.strip_prefix("sqlite://"))) {
            (Some(file), _) => Ok(file.clone()),
            // As k3s decides: its own etcd beats any setting.
            _ if etcd.join("member/wal").exists() => Ok(etcd),
            (None, Some(Some(path))) if !path.is_empty() => {
                Ok(self.data.join("server").join(path.split('?').next().unwrap_or(path)))
            }
            // Not quoted: the URL may have a password.
            (None, Some(None)) => bail!(
                "k3s has an external datastore. For etcd, give --snapshot with a snapshot of it; MySQL and PostgreSQL \
                 are not supported"
            ),
            _ => Ok(sqlite),
        }
    }

    /// The tokens that may have encrypted the keys in the datastore.
    fn tokens(&self) -> Vec<String> {
        let config = &self.draft.config;
        let files = [Some(self.data.join("server/token")), config.get("token-file").map(PathBuf::from)];
        let read = files.into_iter().flatten().filter_map(|file| process::text::read(&file).ok());
        read.chain(config.get("token").map(str::to_owned)).collect()
    }

    fn first_server(&mut self) -> Result<Objects> {
        let (path, server) = (self.datastore()?, self.data.join("server"));
        let contents = datastore::read(&path, self.is_running)?;
        let bootstrap = Bootstrap::read(&contents.keys, &self.tokens(), &server)?;
        let keys = bootstrap.keys(&server)?;
        let own_file = self.draft.config.argument("kube-apiserver-arg", "encryption-provider-config");
        let of_user = own_file.map(|file| process::text::read(file.as_ref())).transpose()?;
        let encryption = of_user.as_deref().or(bootstrap.encryption_config());
        let objects = self.draft.runtime.block_on(Objects::read(contents, encryption));
        let mut objects =
            objects.with_context(|| format!("reading {}; nothing was changed", path.display()))?;

        let draft = &mut *self.draft;
        cluster::check_version(&objects, "", &mut draft.report)?;
        draft.report.step(format!("import {} objects from {}", objects.count(), path.display()));
        if !bootstrap.is_from_datastore {
            cluster::check_ca(&objects, &keys.ca.certificate, &mut draft.report);
        }
        keys.add_to(draft)?;
        if let Some(configuration) = encryption.filter(|_| of_user.is_none()) {
            draft.files.add(encryption_file::copy_path(&draft.directory), configuration, 0o600);
        }
        if !self.has_service {
            let node = objects.get(&format!("minions/{}", draft.config.get("node-name").unwrap_or_default()));
            arguments::add_recorded(&mut draft.config, annotation(node, "k3s.io/node-args"));
        }
        self.translate_settings(true)?;
        self.add_tokens(&bootstrap);
        self.add_server_files()?;
        self.edit_objects(&mut objects);
        let record = Manifests::find(&server.join("manifests"))?.record(&objects);
        let record = addons::manifests::record::encode(&record, &Default::default())?;
        self.draft.files.add(self.draft.directory.manifests_record(), record, 0o600);
        Ok(objects)
    }

    fn edit_objects(&mut self, objects: &mut Objects) {
        let (draft, server) = (&mut *self.draft, self.data.join("server"));
        settings::add_network_defaults(
            &mut draft.config,
            text(&objects.get("services/specs/default/kubernetes")["spec"]["clusterIP"]),
        );
        // Its listener adds the names that clients ask for.
        let asked = fields(&objects.get("secrets/kube-system/k3s-serving")["metadata"]["annotations"]);
        let asked =
            asked.filter(|(key, _)| key.starts_with("listener.cattle.io/cn-")).map(|(_, name)| text(name));
        let mut names = keys::names_in(&server.join("tls/serving-kube-apiserver.crt"));
        names.extend(asked.map(str::to_owned));
        cluster::add_server_names(names, objects, draft);

        let is_skipped = |file: &str| {
            let path = server.join("manifests").join(file);
            [path.with_added_extension("skip"), path.join("metrics-server-deployment.yaml.skip")]
                .iter()
                .any(|it| it.exists())
        };
        let skipped =
            PACKAGED.iter().filter(|(_, file)| is_skipped(file)).map(|(name, _)| *name).collect_set();
        let (mut config, mut report) = (draft.config.clone(), std::mem::take(&mut draft.report));
        let is_doomed = |path: &Path| {
            let real = files::resolve(path);
            let is_of_k3s = real == files::resolve(&self.data)
                || path.starts_with(CONFIG_DIR)
                || ["agent", "data", "server"]
                    .iter()
                    .any(|it| real.starts_with(files::resolve(&self.data.join(it))));
            draft.files.is_doomed(path) && !is_of_k3s && !old_kubelet::is_standard(path) && !path.is_file()
        };
        let places = Places {
            is_doomed: &is_doomed,
            parent_for: &|old| {
                // The volume itself may be a link into k3s's directory.
                let real = Some(files::resolve(old)).filter(|real| draft.files.is_doomed(real));
                draft.volume_parent(real.as_deref().unwrap_or(old).parent().unwrap_or(old))
            },
            of_all_nodes: draft.config.get("default-local-storage-path").filter(|_| self.storage.is_none()),
        };
        Editor { objects, config: &mut config, report: &mut report, skipped }.run(&places);
        (draft.config, draft.report) = (config, report);
        cluster::prepare(objects, "k3s", self.is_running, draft);
    }

    fn translate_settings(&mut self, is_server: bool) -> Result<()> {
        let Draft { config, report, files, directory, .. } = &mut *self.draft;
        if is_server {
            let disabled = Vec::from_iter(config.values("disable"));
            Manifests::find(&self.data.join("server/manifests"))?.refuse_ignored(&disabled, report);
        }
        settings::sort_out(config, is_server, &self.options.without, report);
        // Corten writes to these, and must not do so in k3s's folders.
        for key in ["default-local-storage-path", "etcd-snapshot-dir", "write-kubeconfig"] {
            if config.get(key).is_some_and(|path| files.is_doomed(path.as_ref())) {
                config.take(key);
            }
        }
        if let Some(storage) = self.storage.map(std::path::absolute).transpose()? {
            ensure!(
                !files.is_doomed(&storage),
                "uninstalling k3s would delete {}: give another directory",
                storage.display()
            );
            config.set("default-local-storage-path", storage.to_string_lossy());
        }
        if is_server {
            settings::add_server_defaults(config);
            if let Some(file) = config.take_argument("kube-apiserver-arg", "encryption-provider-config") {
                config.set("encryption-provider-config", file);
            }
            config.take_argument("kube-apiserver-arg", "etcd-servers");
            report.differs(format!(
                "k3s.yaml works until its certificate expires, but is not renewed; {} is",
                directory.admin_conf().display()
            ));
        }
        Ok(())
    }

    fn add_tokens(&mut self, bootstrap: &Bootstrap) {
        let passwords = ["server", "node"].map(|user| bootstrap.password_of(user));
        settings::add_tokens(&mut self.draft.config, passwords, self.has_service);
    }

    fn add_server_files(&mut self) -> Result<()> {
        let (Draft { files, directory, report, .. }, manifests) =
            (&mut *self.draft, self.data.join("server/manifests"));
        let before = files.list.len();
        for path in entries(&manifests)? {
            let name = path.strip_prefix(&manifests)?;
            if !self::manifests::is_packaged(name) {
                files.copy(&path, &directory.manifests().join(name))?;
            }
        }
        if files.list.len() > before {
            report.step(format!("copy your manifests to {}", directory.manifests().display()));
        }
        let charts = self.data.join("server/static");
        if charts.exists() { files.copy(&charts, &directory.static_files()) } else { Ok(()) }
    }

    /// The files that k3s reads without a setting.
    fn add_node_files(&mut self) -> Result<()> {
        kubelet_config::merge_drop_ins(&self.data.join("agent/etc/kubelet.conf.d"), self.draft)?;
        let Draft { config, report, .. } = &mut *self.draft;
        let registries = Path::new(CONFIG_DIR).join("registries.yaml");
        if registries.exists() {
            config.set_default("private-registry", registries.to_string_lossy());
        }
        let (providers, programs) =
            (format!("{CREDENTIAL_PROVIDERS}/config.yaml"), format!("{CREDENTIAL_PROVIDERS}/bin"));
        if Path::new(&providers).exists() && Path::new(&programs).exists() {
            config.set_default("image-credential-provider-config", providers);
            config.set_default("image-credential-provider-bin-dir", programs);
        }
        let pods = self.data.join("agent/pod-manifests");
        if !entries(&pods)?.is_empty() && config.argument("kubelet-arg", "pod-manifest-path").is_none() {
            config.add("kubelet-arg", format!("pod-manifest-path={}", pods.display()));
        }
        let mut templates = entries(&self.data.join("agent/etc/containerd"))?;
        templates.retain(|path| {
            path.extension().is_some_and(|it| it == "tmpl") || path.to_string_lossy().ends_with(".toml.d")
        });
        let text =
            "these changes of containerd's configuration are not read; runtime-handler adds an OCI runtime";
        report.differs_for(text, templates.iter().map(|path| path.display()));
        Ok(())
    }
}
