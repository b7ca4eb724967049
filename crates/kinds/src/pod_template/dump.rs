//! A pod template the way Go prints it: `(v1.PodTemplateSpec){ObjectMeta:(v1.ObjectMeta){Name:(string) …`.
//!
//! Upstream hashes this text (`dump.ForHash`), and the hash is in the names of ReplicaSets and DaemonSets'
//! revisions. The field plan has Go's order and types; only what Go calls a field has to be worked out.

use apimachinery::schema::{Field, Schema, Shape, Type, TypeId};
use tree::Value;

/// An object in normal form as Go prints it.
pub(super) fn dump(schema: &Schema, ty: TypeId, value: &Value) -> String {
    let mut dump = Dump { schema, out: String::with_capacity(8192) };
    dump.typed(schema[ty].go_name());
    dump.message(&schema[ty], value);
    dump.out
}

struct Dump<'s> {
    schema: &'s Schema,
    out: String,
}

impl Dump<'_> {
    fn typed(&mut self, name: &str) {
        self.out.extend(["(", name, ")"]);
    }

    fn message(&mut self, ty: &Type, value: &Value) {
        self.out.push('{');
        let mut embedded = "";
        for (at, field) in ty.fields.iter().enumerate() {
            if !embedded.is_empty() && *field.via != *embedded {
                self.out.push('}');
            }
            if at > 0 {
                self.out.push(' ');
            }
            if !field.via.is_empty() && *field.via != *embedded {
                self.out.extend([&*field.via, ":(v1.", &*field.via, "){"]);
            }
            embedded = &field.via;
            self.field(ty, field, &value[&*field.name]);
        }
        if !embedded.is_empty() {
            self.out.push('}');
        }
        self.out.push('}');
    }

    fn field(&mut self, ty: &Type, field: &Field, value: &Value) {
        self.out.push_str(&go_field(ty.short_name(), &field.name));
        self.out.push(':');
        let name = self.type_name(&field.shape, field);
        if field.pointer {
            self.typed(&format!("*{name}"));
            if value.is_null() {
                return self.out.push_str("<nil>");
            }
        } else {
            self.typed(&name);
        }
        self.value(&field.shape, value);
    }

    fn type_name(&self, shape: &Shape, field: &Field) -> String {
        match shape {
            Shape::String => {
                let named = field.named.and_then(|id| self.schema.named(id));
                named.map_or_else(|| "string".into(), |named| named.go_name().to_owned())
            }
            Shape::Bool => "bool".into(),
            Shape::Int32 => "int32".into(),
            Shape::Int64 => "int64".into(),
            Shape::Quantity => "resource.Quantity".into(),
            Shape::IntOrString => "intstr.IntOrString".into(),
            Shape::Time => "v1.Time".into(),
            Shape::FieldsV1 => "v1.FieldsV1".into(),
            Shape::Message(id) => self.schema[*id].go_name().to_owned(),
            Shape::List(list) => format!("[]{}", self.type_name(&list.element, field)),
            Shape::Map(map) if map.value == Shape::Quantity => "v1.ResourceList".into(),
            Shape::Map(map) => format!("map[string]{}", self.type_name(&map.value, field)),
            // No pod template has any of these.
            _ => String::new(),
        }
    }

    /// A value whose type is already written. `null` is Go's zero.
    fn value(&mut self, shape: &Shape, value: &Value) {
        match (shape, value) {
            (Shape::Message(id), value) => self.message(&self.schema[*id], value),
            (Shape::List(list), Value::Array(items)) => {
                self.out.push('[');
                self.separated(items.iter(), |dump, item| dump.value(&list.element, item));
                self.out.push(']');
            }
            (Shape::Map(map), Value::Object(entries)) => {
                self.out.push_str("map[");
                self.separated(entries.iter(), |dump, (key, value)| {
                    dump.out.extend([key, ":"]);
                    dump.value(&map.value, value);
                });
                self.out.push(']');
            }
            (Shape::List(_) | Shape::Map(_), _) => self.out.push_str("<nil>"),
            (Shape::Quantity, value) => self.out.push_str(&quantity(value.as_str().unwrap_or_default())),
            (Shape::IntOrString, Value::String(text)) => {
                self.out.extend(["{Type:(intstr.Type)1 IntVal:(int32)0 StrVal:(string)", text, "}"]);
            }
            (Shape::IntOrString, value) => {
                let number = value.as_i64().unwrap_or_default();
                self.out.push_str(&format!("{{Type:(intstr.Type)0 IntVal:(int32){number} StrVal:(string)}}"));
            }
            // The template has no time of its own.
            (Shape::Time, _) => {
                self.out.push_str("{Time:(time.Time){wall:(uint64)0 ext:(int64)0 loc:(*time.Location)<nil>}}")
            }
            (_, Value::String(text)) => self.out.push_str(text),
            (Shape::String, _) => {}
            (Shape::Bool, value) => self.out.push_str(if *value == true { "true" } else { "false" }),
            (_, value) => self.out.push_str(&value.as_i64().unwrap_or_default().to_string()),
        }
    }

    fn separated<T>(&mut self, items: impl Iterator<Item = T>, mut each: impl FnMut(&mut Self, T)) {
        for (at, item) in items.enumerate() {
            if at > 0 {
                self.out.push(' ');
            }
            each(self, item);
        }
    }
}

/// The Go name of the field with this JSON name.
fn go_field(ty: &str, json: &str) -> String {
    const SHORT: &[&str] = &[
        "api", "aws", "csi", "dns", "fc", "fs", "gce", "gmsa", "grpc", "http", "ip", "iqn", "iscsi", "nfs",
        "os", "pd", "rbd", "se", "ssl", "tcp", "tty", "uid",
    ];
    let special = match (ty, json) {
        (_, "metadata") => "ObjectMeta",
        (_, "cephfs") => "CephFS",
        (_, "chapAuthDiscovery") => "DiscoveryCHAPAuth",
        (_, "chapAuthSession") => "SessionCHAPAuth",
        (_, "diskURI") => "DataDiskURI",
        (_, "serviceAccount") => "DeprecatedServiceAccount",
        (_, "storageos") => "StorageOS",
        (_, "wwids") => "WWIDs",
        (_, "pdID") => "PdID",
        ("GlusterfsVolumeSource", "endpoints") => "EndpointsName",
        ("RBDVolumeSource", "image") => "RBDImage",
        ("RBDVolumeSource", "monitors") => "CephMonitors",
        ("RBDVolumeSource", "pool") => "RBDPool",
        ("RBDVolumeSource", "user") => "RadosUser",
        _ => "",
    };
    if !special.is_empty() {
        return special.into();
    }
    let word = json.find(|c: char| !c.is_ascii_lowercase()).unwrap_or(json.len());
    let capitals = if SHORT.contains(&&json[..word]) { word } else { 1 };
    json[..capitals].to_ascii_uppercase() + &json[capitals..]
}

/// The Go struct of a Quantity that was parsed from its canonical string.
fn quantity(text: &str) -> String {
    let digits = text.trim_start_matches('-');
    let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
    let (digits, suffix) = digits.split_at(end);
    let number: i128 = digits.parse().unwrap_or_default();
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let print = |value: i128, scale: i32, inner: &str, kept: &str, format: &str| {
        format!(
            "{{i:(resource.int64Amount){{value:(int64){value} scale:(resource.Scale){scale}}} \
             d:(resource.infDecAmount){{Dec:(*inf.Dec){inner}}} s:(string){kept} Format:(resource.Format){format}}}"
        )
    };
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].iter().position(|unit| *unit == suffix);
    if let Some(power) = binary {
        let exponent = 10 * (power + 1);
        let value = number << exponent;
        // Go uses an int64 if it is sure that the value fits.
        if digits.len() + exponent * 3 / 10 < 15 {
            let kept = if number & 7 == 0 { "" } else { text };
            return print(value * sign, 0, "<nil>", kept, "BinarySI");
        }
        let unscaled = value.min(i64::MAX.into()) * 1_000_000_000;
        let (low, high) = (unscaled as u64, (unscaled >> 64) as u64);
        let words = if high == 0 { low.to_string() } else { format!("{low} {high}") };
        let inner = format!(
            "{{unscaled:(big.Int){{neg:(bool){} abs:(big.nat)[{words}]}} scale:(inf.Scale)9}}",
            sign < 0
        );
        return print(0, 0, &inner, "", "BinarySI");
    }
    let scale = match suffix {
        "n" => -9,
        "u" => -6,
        "m" => -3,
        "k" => 3,
        "M" => 6,
        "G" => 9,
        "T" => 12,
        "P" => 15,
        "E" => 18,
        other => other.trim_start_matches('e').parse().unwrap_or_default(),
    };
    let format = if suffix.starts_with('e') { "DecimalExponent" } else { "DecimalSI" };
    print(number * sign, scale, "<nil>", text, format)
}
