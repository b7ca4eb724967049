//! `images`: changes the names, tags and digests of containers' images.

use tree::Text;

use crate::Result;
use crate::budget::Budget;
use crate::field_spec::FieldSpec;
use crate::fields::Fields;
use crate::node::{Node, Tag};
use crate::resource::Resource;
use crate::selector::Pattern;

#[derive(Debug)]
pub struct Image {
    name: Pattern,
    new_name: Text,
    new_tag: Text,
    tag_suffix: Text,
    digest: Text,
}

impl Image {
    pub fn read(fields: &mut Fields) -> Result<Image> {
        let name = fields.text("name")?;
        Ok(Image {
            // Placeholders such as `{{image}}` are literal in Go's syntax, and errors in Rust's.
            name: Pattern::new(&name).unwrap_or(Pattern::Simple(name)),
            new_name: fields.text("newName")?,
            new_tag: fields.text("newTag")?,
            tag_suffix: fields.text("tagSuffix")?,
            digest: fields.text("digest")?,
        })
    }

    /// As upstream, a field that is both in a list of containers and in `specs` is changed twice.
    pub fn apply(&self, resource: &mut Resource, specs: &[FieldSpec], budget: &Budget) -> Result<()> {
        if resource.id.gvk.kind == "CustomResourceDefinition" {
            return Ok(());
        }
        self.update_containers(&mut resource.node, budget)?;
        let mut update = |field: &mut Node| self.update(field, budget);
        specs.iter().try_for_each(|spec| spec.visit(&resource.id.gvk, &mut resource.node, None, &mut update))
    }

    fn update_containers(&self, node: &mut Node, budget: &Budget) -> Result<()> {
        match node {
            Node::Scalar(_) => Ok(()),
            Node::List(items) => items.iter_mut().try_for_each(|item| self.update_containers(item, budget)),
            Node::Map(map) => map.iter_mut().try_for_each(|(key, value)| {
                self.update_containers(value, budget)?;
                let ("containers" | "initContainers", Node::List(containers)) = (key.as_str(), value) else {
                    return Ok(());
                };
                containers
                    .iter_mut()
                    .filter_map(|it| it.get_mut("image"))
                    .try_for_each(|image| self.update(image, budget))
            }),
        }
    }

    /// The name may be followed by a tag and a digest, or include them.
    fn matches(&self, image: &str) -> bool {
        let without = |text, marker| {
            let is_tag =
                |tag: &str| tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.{}-".contains(&byte));
            str::rsplit_once(text, marker).filter(|(_, tag)| is_tag(tag)).map_or(text, |(name, _)| name)
        };
        let tagged = without(image, "@sha256:");
        [image, tagged, without(tagged, ":"), without(image, ":")].iter().any(|name| self.name.matches(name))
    }

    fn update(&self, field: &mut Node, budget: &Budget) -> Result<()> {
        let field = field.scalar_mut()?;
        if !self.matches(&field.text) {
            return Ok(());
        }
        let (name, tag, digest) = split(&field.text);
        let suffixed = [tag, &self.tag_suffix].concat();
        let (tag, digest) = match (self.new_tag.as_str(), self.digest.as_str()) {
            ("", "") if self.tag_suffix.is_empty() => (tag, digest),
            ("", "") => (suffixed.as_str(), ""),
            new => new,
        };
        let mut image = if self.new_name.is_empty() { name } else { &self.new_name }.to_owned();
        for (separator, part) in [(":", tag), ("@", digest)].into_iter().filter(|(_, part)| !part.is_empty())
        {
            image.extend([separator, part]);
        }
        budget.spend(image.len())?;
        field.set(image, Tag::None);
        Ok(())
    }
}

/// Name, tag and digest. A colon before the first slash belongs to the registry's port.
fn split(image: &str) -> (&str, &str, &str) {
    let start = image.find('/').unwrap_or(0);
    let (name, rest) = image.split_at(image[start..].find([':', '@']).map_or(image.len(), |at| start + at));
    let (tag, digest) = rest.split_once('@').unwrap_or((rest, ""));
    (name, tag.strip_prefix(':').unwrap_or(tag), digest)
}
