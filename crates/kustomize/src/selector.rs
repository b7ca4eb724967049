//! Selects the targets of patches and replacements.

use apimachinery::labels;
use regex::Regex;
use tree::Text;

use crate::fields::Fields;
use crate::node::Node;
use crate::resource::{Gvk, Resource};
use crate::{Context as _, Result};

/// A regular expression for a whole name. Nearly all are plain names, which are not worth compiling.
#[derive(Clone, Debug)]
pub enum Pattern {
    /// A dot matches any character.
    Simple(Text),
    Regex(Regex),
}

impl Pattern {
    pub fn new(text: &str) -> Result<Pattern> {
        if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:@".contains(&byte)) {
            return Ok(Pattern::Simple(text.into()));
        }
        let regex = Regex::new(&format!("^(?:{text})$"));
        regex.map(Pattern::Regex).map_err(|_| error!("{text:?} is not a valid regular expression"))
    }

    pub fn matches(&self, text: &str) -> bool {
        match self {
            Pattern::Simple(own) => {
                own.len() == text.len()
                    && own.bytes().zip(text.bytes()).all(|(own, byte)| own == byte || own == b'.')
            }
            Pattern::Regex(regex) => regex.is_match(text),
        }
    }
}

/// A part that is not set matches anything.
#[derive(Clone, Debug)]
pub struct Selector {
    group: Option<Pattern>,
    version: Option<Pattern>,
    kind: Option<Pattern>,
    pub name: Option<Pattern>,
    namespace: Option<Pattern>,
    labels: labels::Selector,
    annotations: labels::Selector,
}

fn fits(pattern: &Option<Pattern>, text: &str) -> bool {
    pattern.as_ref().is_none_or(|pattern| pattern.matches(text))
}

impl Selector {
    pub fn read(fields: &mut Fields) -> Result<Selector> {
        let mut selector = |name| labels::Selector::parse(&fields.text(name)?).within(|| name);
        let (labels, annotations) = (selector("labelSelector")?, selector("annotationSelector")?);
        let mut pattern = |name| {
            let text = fields.text(name)?;
            (!text.is_empty()).then(|| Pattern::new(&text)).transpose().within(|| name)
        };
        Ok(Selector {
            group: pattern("group")?,
            version: pattern("version")?,
            kind: pattern("kind")?,
            name: pattern("name")?,
            namespace: pattern("namespace")?,
            labels,
            annotations,
        })
    }

    fn matches_gvk(&self, gvk: &Gvk) -> bool {
        fits(&self.kind, &gvk.kind) && fits(&self.group, &gvk.group) && fits(&self.version, &gvk.version)
    }

    pub fn matches_metadata(&self, resource: &Resource) -> bool {
        let value = |field, key: &str| resource.node.at(&["metadata", field, key]).map(Node::raw_text);
        self.labels.matches(|key| value("labels", key))
            && self.annotations.matches(|key| value("annotations", key))
    }

    /// For patches: the original or the current name and namespace.
    pub fn selects(&self, resource: &Resource) -> bool {
        let ids = [resource.original_id(), &resource.id];
        self.matches_gvk(&resource.id.gvk)
            && ids.iter().any(|id| fits(&self.name, &id.name))
            && ids.iter().any(|id| fits(&self.namespace, &id.namespace))
            && self.matches_metadata(resource)
    }

    /// For replacements: any identity that the resource has had.
    pub fn matches_any_id(&self, resource: &Resource) -> bool {
        let previous = resource.previous.iter().map(|id| (id, id.namespace.as_str()));
        previous.chain([(&resource.id, resource.namespace())]).any(|(id, namespace)| {
            self.matches_gvk(&id.gvk) && fits(&self.name, &id.name) && fits(&self.namespace, namespace)
        })
    }

    /// As an entry of `reject`, where the identity and the metadata each suffice.
    pub fn rejects(&self, resource: &Resource) -> bool {
        let has_id = [&self.group, &self.version, &self.kind, &self.name, &self.namespace]
            .iter()
            .any(|it| it.is_some());
        let has_metadata = !self.labels.is_everything() || !self.annotations.is_everything();
        (has_id && self.matches_any_id(resource)) || (has_metadata && self.matches_metadata(resource))
    }
}
