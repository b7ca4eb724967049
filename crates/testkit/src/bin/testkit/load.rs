//! `testkit load`: a load generator for one local API server. Each command runs one measurement, prints one line of
//! JSON, and exits. `cargo xtask bench` runs them all.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use testkit::connection::{Form, Target};
use testkit::requests::{FILLED_COLLECTION, Load};
use testkit::{collections, custom_resources, pod_objects, pods, requests, rollout, start, watchers};

#[derive(Args)]
pub struct Options {
    /// The API server
    #[arg(long, value_name = "ADDRESS:PORT")]
    server: SocketAddr,
    /// Directory with ca.crt, admin.crt and admin.key
    #[arg(long, value_name = "D")]
    pki: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create the ConfigMaps that get and list read
    Fill {
        #[arg(long, default_value_t = 5000)]
        count: usize,
    },
    /// Create ConfigMaps of 256 bytes
    Create(Load),
    /// Get single ConfigMaps
    Get {
        #[command(flatten)]
        load: Load,
        #[arg(long, default_value_t = 5000)]
        among: usize,
        #[arg(long, value_enum, default_value_t = Form::Json)]
        form: Form,
    },
    /// Create, replace, patch and delete ConfigMaps of 256 bytes
    Writes(Load),
    /// Apply Deployments of 10 KiB
    Apply(Load),
    /// Create CustomResourceDefinitions of 20 KiB, and an object of each
    Definitions {
        #[arg(long)]
        pid: u32,
        #[arg(long, default_value_t = 1000)]
        count: usize,
    },
    /// Create custom objects without validation rules and with ten
    Rules(Load),
    /// Create ConfigMaps without and with a matching admission policy
    Policy(Load),
    /// Create ConfigMaps and delete them in one request
    DeleteCollection {
        #[arg(long)]
        pid: u32,
        #[arg(long, default_value_t = 5000)]
        count: usize,
    },
    /// Create pods of 3 KiB and leave them in the store
    Store {
        #[arg(long, default_value_t = 150_000)]
        count: usize,
    },
    /// List those pods in pages
    Pages {
        #[arg(long)]
        pid: u32,
    },
    /// Watch pods while others are created and bound
    Bind {
        #[arg(long, default_value_t = 100)]
        watchers: usize,
        #[arg(long, default_value_t = 5000)]
        count: usize,
    },
    /// List the ConfigMaps of fill; the first list counts as cold
    List {
        #[arg(long)]
        pid: u32,
        #[arg(long, default_value_t = 5000)]
        count: usize,
        #[arg(long, default_value_t = 50)]
        repeat: usize,
        #[arg(long, value_enum, default_value_t = Form::Json)]
        form: Form,
    },
    /// Watch ConfigMaps while others are created
    Watch {
        #[arg(long)]
        pid: u32,
        #[arg(long, default_value_t = 1000)]
        watchers: usize,
        #[arg(long, default_value_t = 100)]
        per_connection: usize,
        #[arg(long, default_value_t = 300)]
        events: usize,
        /// Milliseconds between writes
        #[arg(long, default_value_t = 50)]
        every: u64,
    },
    /// Create Node objects and a Deployment, and wait until all its pods are bound
    Rollout {
        /// Processes whose CPU time is measured
        #[arg(long, required = true)]
        pid: Vec<u32>,
        #[arg(long, default_value_t = 500)]
        nodes: usize,
        #[arg(long, default_value_t = 5000)]
        count: usize,
        /// Seconds for which the nodes are kept alive afterwards
        #[arg(long, default_value_t = 0)]
        stay: u64,
    },
    /// Create pending pods, start the program, a scheduler, and wait until all are bound
    Waiting {
        #[arg(long, default_value_t = 500)]
        nodes: usize,
        #[arg(long, default_value_t = 5000)]
        count: usize,
        #[arg(last = true)]
        program: Vec<String>,
    },
    /// Taint a node that has all pods, and wait until all are bound elsewhere
    Lost {
        #[arg(long, required = true)]
        pid: Vec<u32>,
        #[arg(long, default_value_t = 500)]
        nodes: usize,
        #[arg(long, default_value_t = 1000)]
        count: usize,
    },
    /// Fill a namespace, delete it, and wait until it is gone
    Namespace {
        #[arg(long, required = true)]
        pid: Vec<u32>,
        #[arg(long, default_value_t = 10_000)]
        count: usize,
    },
    /// Wait until /readyz returns 200
    Ready,
    /// Start the program repeatedly, and time it until /readyz returns 200
    Start {
        #[arg(long, default_value_t = 5)]
        repeat: usize,
        #[arg(last = true)]
        program: Vec<String>,
    },
    /// Run pods one after the other
    Pods {
        #[arg(long)]
        endpoint: String,
        #[arg(long)]
        image: String,
        #[arg(long, default_value_t = 20)]
        count: usize,
    },
    /// Create the pods of a JSON array in batches, and time each batch until it runs
    StartPods {
        file: PathBuf,
        #[arg(long, default_value_t = 1)]
        batch: usize,
    },
    /// Run a CSI node driver for the kubelet with this root directory, until it is stopped
    CsiDriver { root: PathBuf, name: String },
    /// Start pods and leave them running
    Hold {
        #[arg(long)]
        image: String,
        #[arg(long, default_value_t = 10)]
        count: usize,
    },
}

pub fn run(options: Options) -> Result<()> {
    let Options { server, pki, command } = options;
    let target = Target::new(server, &pki)?;
    // One thread, which leaves the other core to the server.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        match command {
            Command::Fill { count } => requests::fill(&target, FILLED_COLLECTION, count).await,
            Command::Create(load) => requests::create(&target, load).await,
            Command::Get { load, among, form } => requests::get(&target, load, among, form).await,
            Command::Writes(load) => requests::writes(&target, load).await,
            Command::Apply(load) => requests::apply(&target, load).await,
            Command::DeleteCollection { pid, count } => collections::delete(&target, pid, count).await,
            Command::Store { count } => pod_objects::store(&target, count).await,
            Command::Pages { pid } => collections::pages(&target, pid).await,
            Command::Bind { watchers, count } => pod_objects::bind(&target, watchers, count).await,
            Command::List { pid, count, repeat, form } => {
                collections::list(&target, pid, count, repeat, form).await
            }
            Command::Watch { pid, watchers, per_connection, events, every } => {
                let every = Duration::from_millis(every);
                let plan = watchers::Plan { watchers, per_connection, events, every };
                watchers::run(&target, pid, &plan).await
            }
            Command::Rollout { pid, nodes, count, stay } => {
                rollout::run(&target, &pid, nodes, count, Duration::from_secs(stay)).await
            }
            Command::Waiting { nodes, count, program } => {
                rollout::waiting(&target, &program, nodes, count).await
            }
            Command::Lost { pid, nodes, count } => rollout::lost(&target, &pid, nodes, count).await,
            Command::Namespace { pid, count } => rollout::namespace_deletion(&target, &pid, count).await,
            Command::Ready => {
                let limit = Duration::from_secs(60);
                tokio::time::timeout(limit, start::ready(&target)).await?;
                Ok(tree::json!({}))
            }
            Command::Definitions { pid, count } => custom_resources::definitions(&target, pid, count).await,
            Command::Rules(load) => custom_resources::rules(&target, load).await,
            Command::Policy(load) => custom_resources::policy(&target, load).await,
            Command::Start { repeat, program } => start::run(&target, &program, repeat).await,
            Command::Pods { endpoint, image, count } => pods::run(&target, &endpoint, &image, count).await,
            Command::StartPods { file, batch } => testkit::pod_starts::run(&target, &file, batch).await,
            Command::CsiDriver { root, name } => testkit::csi_driver::run(&root, &name).await,
            Command::Hold { image, count } => pods::hold(&target, &image, count).await,
        }
    })?;
    println!("{result}");
    Ok(())
}
