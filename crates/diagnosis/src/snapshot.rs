//! What has been read from the cluster so far: each request with its response.

use std::collections::{BTreeMap, BTreeSet};

use tree::Value;

use crate::backup_record::BackupRecord;
use crate::listing::Listing;
use crate::resource::Resource;
use crate::trend::Trends;

/// The most requests for one report. A list counts once, however many pages it has.
const MAX_READS: usize = 500;

/// With more single objects of one resource and namespace to read, they are listed instead.
const MAX_GETS: usize = 20;

/// A request. An empty namespace in a list means all of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Read {
    List {
        resource: Resource,
        namespace: String,
        selector: String,
    },
    /// A list of metadata only.
    Metadata {
        resource: Resource,
        namespace: String,
    },
    Get {
        resource: Resource,
        namespace: String,
        name: String,
    },
    Discovery,
    Log(LogSource),
    /// The usage of the volumes on the node with this name, from its kubelet.
    VolumeUsage(String),
    BackupRecord,
    /// The recorded usage of the containers and volumes of a namespace that may reach their limits.
    Trends(String),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogSource {
    pub namespace: String,
    pub pod: String,
    pub container: String,
    pub previous: bool,
}

impl Read {
    pub fn list(resource: &Resource, namespace: &str) -> Read {
        Read::List { resource: resource.clone(), namespace: namespace.to_owned(), selector: String::new() }
    }

    /// The line for a report. It names no single object, so that equal failures make one line.
    pub fn failure(&self, reason: &str) -> String {
        let (what, namespace) = match self {
            Read::List { resource, namespace, .. } | Read::Metadata { resource, namespace } => {
                (format!("list {}", resource.plural), namespace.as_str())
            }
            Read::Get { resource, namespace, .. } => (format!("get {}", resource.plural), namespace.as_str()),
            Read::Discovery => ("discover the resources".to_owned(), ""),
            Read::VolumeUsage(_) => ("read the usage of volumes".to_owned(), ""),
            Read::BackupRecord => ("read the record of backups".to_owned(), ""),
            Read::Trends(namespace) => ("read the recorded usage".to_owned(), namespace.as_str()),
            Read::Log(source) => ("read logs".to_owned(), source.namespace.as_str()),
        };
        let place = if namespace.is_empty() { "" } else { " in " };
        format!("cannot {what}{place}{namespace}: {reason}")
    }
}

pub enum Response {
    Object(Value),
    List(Listing),
    Resources(Vec<Resource>),
    Log(String),
    /// By the namespace and name of the claim.
    VolumeUsage(BTreeMap<(String, String), Value>),
    BackupRecord(Box<BackupRecord>),
    Trends(Trends),
    NotFound,
    Failed(String),
}

/// Gives an object its type, which the items of a list lack, and drops what is large or confidential.
pub fn reduce(resource: &Resource, mut object: Value) -> Value {
    let Some(fields) = object.as_object_mut() else { return object };
    fields.insert("apiVersion".into(), resource.api_version.to_string().into());
    fields.insert("kind".into(), resource.kind.to_string().into());
    if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        if resource.has_private_data() {
            metadata.remove("annotations");
        } else if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
        }
    }
    for name in ["data", "binaryData"].into_iter().filter(|_| resource.has_private_data()) {
        if let Some(data) = fields.get_mut(name).and_then(Value::as_object_mut) {
            data.values_mut().for_each(|value| *value = "".into());
        }
    }
    object
}

#[derive(Default)]
pub struct Snapshot {
    responses: BTreeMap<Read, Response>,
}

impl Snapshot {
    pub fn get(&self, read: &Read) -> Option<&Response> {
        self.responses.get(read)
    }

    pub fn insert(&mut self, read: Read, response: Response) {
        self.responses.insert(read, response);
    }

    /// The requests to make for the reads that an analysis missed. Those over the limit are recorded as failed.
    pub fn plan(&mut self, missing: BTreeSet<Read>) -> Vec<Read> {
        let mut by_list = BTreeMap::<Read, Vec<Read>>::new();
        let mut reads = BTreeSet::new();
        for read in missing {
            match &read {
                Read::Get { resource, namespace, .. } if !resource.has_private_data() => {
                    by_list.entry(Read::list(resource, namespace)).or_default().push(read);
                }
                _ => drop(reads.insert(read)),
            }
        }
        for (list, gets) in by_list {
            if gets.len() > MAX_GETS && self.get(&list).is_none() {
                reads.insert(list);
            } else {
                reads.extend(gets);
            }
        }
        let mut reads: Vec<Read> = reads.into_iter().collect();
        let allowed = MAX_READS.saturating_sub(self.responses.len()).min(reads.len());
        for read in reads.split_off(allowed) {
            self.insert(read, Response::Failed("too much to read at once; ask about one object".to_owned()));
        }
        reads
    }
}
