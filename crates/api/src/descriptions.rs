//! Upstream's descriptions of API types and fields, from a table that `cargo xtask upstream` writes.
//!
//! The table has one record for each type: the OpenAPI name, a line break, a length (4 bytes, little-endian), and
//! that many bytes of DEFLATE. They inflate to texts separated by NUL: the type's description, and then each
//! field's name and description. Each lookup inflates one record, so nothing stays in memory.
//!
//! List types, and versions that upstream's OpenAPI document lacks, have no description.

const TABLE: &[u8] = include_bytes!("../tables/descriptions.bin");

/// The descriptions of one type and its fields.
pub struct Description(String);

impl Description {
    /// Looks up a type by its OpenAPI name (`io.k8s.api.core.v1.Pod`).
    pub fn of(name: &str) -> Option<Description> {
        let mut rest = TABLE;
        loop {
            let (record_name, compressed) = take_record(&mut rest)?;
            if record_name == name.as_bytes() {
                let texts = miniz_oxide::inflate::decompress_to_vec(compressed).ok()?;
                return String::from_utf8(texts).ok().map(Description);
            }
        }
    }

    /// The description of the type itself.
    pub fn about(&self) -> Option<&str> {
        self.0.split('\0').next().filter(|text| !text.is_empty())
    }

    /// The description of a field, by its JSON name.
    pub fn field(&self, name: &str) -> Option<&str> {
        let mut texts = self.0.split('\0').skip(1);
        loop {
            let field = texts.next()?;
            let description = texts.next()?;
            if field == name {
                return Some(description);
            }
        }
    }
}

/// The name and the compressed texts of the first record.
fn take_record<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let name = rest.split_off(..rest.iter().position(|byte| *byte == b'\n')?)?;
    let (length, after) = rest[1..].split_first_chunk()?;
    let (compressed, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *rest = after;
    Some((name, compressed))
}

#[cfg(test)]
mod tests {
    use upstream::facts::{Facts, Subject, blocks};

    use super::*;

    #[test]
    fn every_recorded_description_is_read_back() {
        let parse = |quoted: &str| serde_json::from_str::<String>(quoted).unwrap();
        let facts = Facts::read(upstream::SERVED).unwrap();
        let types = blocks(facts.text(Subject::Descriptions));
        assert!(types.len() > 500);
        for (header, fields) in types {
            let mut words = header.splitn(2, ' ');
            let description = Description::of(words.next().unwrap()).unwrap();
            assert_eq!(description.about(), words.next().map(parse).as_deref());
            for (field, quoted) in fields.iter().map(|line| line.split_once(' ').unwrap()) {
                assert_eq!(description.field(field), Some(&*parse(quoted)));
            }
        }
    }

    #[test]
    fn each_stored_kind_is_described() {
        for resource in crate::resources().iter().filter(|resource| resource.storage.is_some()) {
            let name = &crate::schema()[resource.object].name;
            assert!(Description::of(name).is_some(), "{name}");
        }
    }

    #[test]
    fn texts() {
        let pod = Description::of("io.k8s.api.core.v1.Pod").unwrap();
        assert!(pod.about().unwrap().starts_with("Pod is a collection of containers"));
        let spec = Description::of("io.k8s.api.apps.v1.DeploymentSpec").unwrap();
        assert_eq!(
            spec.field("strategy"),
            Some("The deployment strategy to use to replace existing pods with new ones.")
        );
        assert_eq!(spec.field("none"), None);
        assert!(Description::of("io.k8s.api.core.v1.PodList").is_none());
    }
}
