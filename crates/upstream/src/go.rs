//! Reads the declarations of a Go package. It relies on gofmt's layout, which upstream enforces.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;

/// A field of a struct that has a JSON tag.
#[derive(Debug, PartialEq)]
pub struct Field {
    /// `None` if its fields are inlined.
    pub json_name: Option<String>,
    /// `omitempty` and the like.
    pub json_options: Vec<String>,
    pub protobuf_tag: Option<u32>,
    pub is_pointer: bool,
    /// Without `*`, `[]` and `map[K]`. A declared type has its package's import path: `k8s.io/api/core/v1.Pod`.
    pub base_type: String,
    /// From the markers `+featureGate`.
    pub gates: Vec<String>,
}

#[derive(Debug, Default, PartialEq)]
pub struct NamedString {
    /// Whether the marker `+enum` makes the constants the only values.
    pub is_enum: bool,
    pub constants: Vec<String>,
}

/// The keys are full names, as in [`Field::base_type`].
#[derive(Debug, Default)]
pub struct Declarations {
    pub structs: BTreeMap<String, Vec<Field>>,
    strings: BTreeMap<String, bool>,
    aliases: BTreeMap<String, String>,
    /// Name, type and value, in the order of the source.
    constants: Vec<(String, Option<String>, Constant)>,
}

#[derive(Debug)]
enum Constant {
    Literal(String),
    Other(String),
}

fn expression(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the patterns are constant, and tested")
}

static IMPORT: LazyLock<Regex> = LazyLock::new(|| expression(r#"^(?:import |\t)(?:(\w+) )?"([^"]+)""#));
static TYPE: LazyLock<Regex> = LazyLock::new(|| expression(r"^type (\w+) (?:= )?(\S+)"));
static FIELD: LazyLock<Regex> = LazyLock::new(|| expression(r"^\t(?:(\w+) +)?(\S+) +`([^`]*)`"));
static TAG: LazyLock<Regex> = LazyLock::new(|| expression(r#"(\w+):"([^"]*)""#));
/// `Name Type = value` or `Name = Type(value)`.
static CONSTANT: LazyLock<Regex> = LazyLock::new(|| {
    expression(
        r#"^(?:const |\t)(\w+) +(?:([\w.]+) +)?= (?:([\w.]+)\()?(?:"([^"]*)"|([\w.]+))\)?(?: *//.*)?$"#,
    )
});

/// How one file names the types of its own package and of others.
struct Scope<'a> {
    package: &'a str,
    imports: BTreeMap<&'a str, &'a str>,
}

impl Scope<'_> {
    fn full_name(&self, name: &str) -> String {
        match name.split_once('.') {
            Some((alias, name)) => format!("{}.{name}", self.imports.get(alias).unwrap_or(&alias)),
            None if name.starts_with(char::is_uppercase) => format!("{}.{name}", self.package),
            None => name.to_owned(),
        }
    }
}

impl Declarations {
    /// Adds a file of the package with this import path.
    pub fn add(&mut self, package: &str, source: &str) {
        let mut scope = Scope { package, imports: BTreeMap::new() };
        let (mut lines, mut markers) = (source.lines(), Vec::new());
        while let Some(line) = lines.next() {
            if let Some(comment) = line.strip_prefix("//") {
                markers.push(comment.trim());
                continue;
            }
            // A declaration is one line, or a block that ends with an unindented bracket.
            let mut declaration = vec![line];
            if line.ends_with(['(', '{']) {
                declaration.extend(lines.by_ref().take_while(|line| !line.starts_with([')', '}'])));
            }
            match line.split(' ').next() {
                Some("import") => scope.imports.extend(declaration.into_iter().filter_map(import)),
                Some("const") => {
                    self.constants.extend(declaration.iter().filter_map(|it| constant(&scope, it)))
                }
                Some("type") => self.add_type(&scope, &declaration, &markers),
                _ => {}
            }
            // Markers may also be in the comment before a type's documentation.
            if !line.is_empty() {
                markers.clear();
            }
        }
    }

    fn add_type(&mut self, scope: &Scope, declaration: &[&str], markers: &[&str]) {
        let Some(found) = TYPE.captures(declaration[0]) else { return };
        let name = scope.full_name(&found[1]);
        match &found[2] {
            "struct" | "struct{}" => self.structs.extend([(name, fields(scope, &declaration[1..]))]),
            "string" | "[]string" => {
                self.strings.insert(name, markers.contains(&"+enum") || markers.contains(&"+k8s:enum"));
            }
            other if other.contains(['[', '*']) => {}
            other => self.aliases.extend([(name, scope.full_name(other))]),
        }
    }

    /// Follows `type A = B` and `type A B`.
    pub fn unaliased<'a>(&'a self, name: &'a str) -> &'a str {
        self.aliases.get(name).map_or(name, String::as_str)
    }

    /// `None` unless this is declared as `type NAME string`, or as a list of strings.
    pub fn named_string(&self, name: &str) -> Option<NamedString> {
        let mut named = NamedString { is_enum: *self.strings.get(name)?, constants: Vec::new() };
        let package = |name: &str| name.rsplit_once('.').map(|(package, _)| package.to_owned());
        for (constant, of_type, value) in &self.constants {
            if of_type.as_ref().is_some_and(|it| self.unaliased(it) == name)
                && package(constant) == package(name)
                && let Some(value) =
                    self.literal(value, 0).filter(|it| !named.constants.iter().any(|known| known == it))
            {
                named.constants.push(value.to_owned());
            }
        }
        Some(named)
    }

    fn literal<'a>(&'a self, value: &'a Constant, depth: usize) -> Option<&'a str> {
        match value {
            Constant::Literal(text) => Some(text),
            Constant::Other(name) => {
                let (_, _, value) = self.constants.iter().find(|(it, ..)| it == name && depth < 8)?;
                self.literal(value, depth + 1)
            }
        }
    }

    /// The value of a string constant, by its full name.
    pub fn constant(&self, name: &str) -> Option<&str> {
        self.literal(&self.constants.iter().find(|(it, ..)| it == name)?.2, 0)
    }
}

fn import(line: &str) -> Option<(&str, &str)> {
    let found = IMPORT.captures(line)?;
    let path = found.get(2)?.as_str();
    Some((found.get(1).map_or(path.rsplit('/').next()?, |alias| alias.as_str()), path))
}

fn constant(scope: &Scope, line: &str) -> Option<(String, Option<String>, Constant)> {
    let found = CONSTANT.captures(line)?;
    let own = |name: &str| {
        if name.contains('.') { scope.full_name(name) } else { format!("{}.{name}", scope.package) }
    };
    let value = match found.get(4) {
        Some(text) => Constant::Literal(text.as_str().to_owned()),
        None => Constant::Other(own(&found[5])),
    };
    Some((own(&found[1]), found.get(2).or(found.get(3)).map(|it| scope.full_name(it.as_str())), value))
}

fn fields(scope: &Scope, lines: &[&str]) -> Vec<Field> {
    let (mut fields, mut gates) = (Vec::new(), Vec::new());
    for line in lines {
        if let Some(comment) = line.trim_start().strip_prefix("//") {
            let names = comment.trim().strip_prefix("+featureGate=").into_iter().flat_map(|it| it.split(','));
            gates.extend(names.map(str::to_owned));
        } else if !line.is_empty() {
            fields.extend(field(scope, line, std::mem::take(&mut gates)));
        }
    }
    fields
}

fn field(scope: &Scope, line: &str, gates: Vec<String>) -> Option<Field> {
    let found = FIELD.captures(line)?;
    let tags = BTreeMap::from_iter(TAG.captures_iter(found.get(3)?.as_str()).map(|it| {
        let (_, [key, value]) = it.extract();
        (key, value)
    }));
    let mut json = tags.get("json").filter(|it| **it != "-")?.split(',').map(str::to_owned);
    let json_name =
        json.next().filter(|name| !name.is_empty()).or_else(|| Some(found.get(1)?.as_str().to_owned()));
    let json_options = Vec::from_iter(json);
    Some(Field {
        json_name: json_name.filter(|_| !json_options.iter().any(|option| option == "inline")),
        json_options,
        protobuf_tag: tags.get("protobuf").and_then(|it| it.split(',').nth(1)?.parse().ok()),
        is_pointer: found[2].starts_with('*'),
        base_type: scope.full_name(found[2].rsplit([']', '*']).next()?),
        gates,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const SOURCE: &str = r#"
import (
	"example.com/types"
	metav1 "example.com/meta/v1"
)

// +enum

// Colour is documented apart from its marker.
type Colour string

type Tint = Colour

const green = "Green"

const (
	// Comments are skipped: Fake Colour = "Fake"
	Red     Colour = "Red" // and so is this
	Green   Colour = green
	Blue           = Colour("Blue")
	Crimson Tint   = Red
	Length         = 3
)

func (c Colour) Is() bool {
	type Local struct {
	}
}

type Empty struct{}

type Wall struct {
	metav1.TypeMeta `json:""`
	Source          `json:",inline" protobuf:"bytes,1,opt,name=source"`

	// +featureGate=A,B
	// +featureGate=C
	Tints  map[string][]Tint `json:"tints,omitempty" protobuf:"bytes,2,rep,name=tints"`
	Owner  *types.UID        `protobuf:"bytes,3" json:"owner,omitzero"` // a remark
	Hidden int               `json:"-"`
	plain  int
}
"#;

    #[test]
    fn structs_constants_and_markers_are_read() {
        let mut all = Declarations::default();
        all.add("p", SOURCE);
        assert_eq!(Vec::from_iter(all.structs.keys()), ["p.Empty", "p.Wall"]);
        let fields = Vec::from_iter(all.structs["p.Wall"].iter().map(|it| {
            let Field { json_name, json_options, protobuf_tag, is_pointer, base_type, gates } = it;
            format!("{json_name:?} {json_options:?} {protobuf_tag:?} {is_pointer} {base_type} {gates:?}")
        }));
        assert_eq!(
            fields,
            [
                "None [] None false example.com/meta/v1.TypeMeta []",
                r#"None ["inline"] Some(1) false p.Source []"#,
                r#"Some("tints") ["omitempty"] Some(2) false p.Tint ["A", "B", "C"]"#,
                r#"Some("owner") ["omitzero"] Some(3) true example.com/types.UID []"#,
            ]
        );
        let constants = ["Red", "Green", "Blue"].map(str::to_owned).to_vec();
        assert_eq!(all.named_string(all.unaliased("p.Tint")), Some(NamedString { is_enum: true, constants }));
        assert_eq!((all.named_string("p.Wall"), all.constant("p.green")), (None, Some("Green")));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn comments_change_nothing(at in 0..SOURCE.lines().count(), pick in 0..SOURCE.lines().count(), text in "[ -*,-~]*") {
            let mut lines = Vec::from_iter(SOURCE.lines());
            let comment = format!("// x{text}{}", lines[pick]);
            lines.insert(at, &comment);
            let [mut plain, mut commented] = [(); 2].map(|()| Declarations::default());
            plain.add("p", SOURCE);
            commented.add("p", &lines.join("\n"));
            prop_assert_eq!(format!("{plain:?}"), format!("{commented:?}"));
        }

        #[test]
        fn lines_in_any_order_are_read(lines in Just(Vec::from_iter(SOURCE.lines())).prop_shuffle()) {
            let mut all = Declarations::default();
            all.add("p", &lines.join("\n"));
            let constants = all.named_string("p.Colour").unwrap_or_default().constants;
            prop_assert!(constants.iter().all(|it| ["Red", "Green", "Blue"].contains(&it.as_str())));
        }
    }
}
