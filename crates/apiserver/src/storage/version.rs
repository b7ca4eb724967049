//! From the version that an object was written in to the one that is asked for, whether it is stored in protobuf or in JSON.

use apimachinery::gvk;
use apimachinery::schema::{Resource, Storage as Location, TypeId};
use tree::Value;

use super::{codec, retired};
use crate::registry::{conversion, strategy};

/// The version that an object was written in.
pub struct Written<'a> {
    api_version: &'a str,
    group_version: (&'a str, &'a str),
    /// The type that reads it.
    pub ty: TypeId,
    /// The type that has its defaults; `None` for the version that is stored today, which is shown as it is.
    defaults: Option<TypeId>,
}

impl<'a> Written<'a> {
    /// The version that is stored today.
    pub fn today(at: &'a Location) -> Self {
        Self { api_version: "", group_version: (&*at.group, &*at.version), ty: at.object, defaults: None }
    }

    /// By what an object calls itself; `None` if there is no such kind.
    pub fn named(
        (resource, at): (&Resource, &'a Location),
        api_version: &'a str,
        kind: &str,
    ) -> Option<Self> {
        let (group, version) = gvk::split(api_version).ok()?;
        if group == at.group && version == at.version {
            return Some(Self::today(at));
        }
        let (ty, defaults) = match conversion::retired::type_of((resource, at), api_version, kind) {
            Some(ty) => (ty, at.object),
            None => {
                // The beta of this group has the messages of its `v1`, not those of core, in which events are stored.
                let like = if api_version == "events.k8s.io/v1beta1" { "v1" } else { version };
                api::object_type(group, like, kind).map(|ty| (ty, ty))?
            }
        };
        Some(Self { api_version, group_version: (group, version), ty, defaults: Some(defaults) })
    }

    pub fn is_of_today(&self) -> bool {
        self.defaults.is_none()
    }

    /// A message of this version as a value.
    pub fn decode(&self, kind: &str, raw: &[u8]) -> Result<Value, String> {
        match self.is_of_today() {
            true => codec::decode(self.ty, raw),
            false => retired::decode(self.ty, (self.api_version, kind), raw),
        }
    }

    /// A value of this version in that of the resource. As upstream, it gets the defaults of its own version first and is
    /// converted then: another version may mean something else by saying nothing.
    pub fn shown_as(&self, resource: &Resource, mut object: Value) -> Result<Value, String> {
        if let Some(complete) = strategy::of(resource).complete {
            complete(&mut object);
        }
        if let Some(defaults) = self.defaults {
            // A retired version has those of `v1`, but for what this has filled in before.
            conversion::of_retired(&mut object, &resource.kind, self.api_version);
            conversion::agree(&resource.group, &resource.kind, &mut object);
            // Defaults go only into parts that are there, and JSON may leave the empty ones out.
            codec::normalize(defaults, &mut object)?;
            kinds::defaults::apply(defaults, &mut object);
        }
        conversion::convert(
            &mut object,
            &resource.kind,
            self.group_version,
            (&resource.group, &resource.version),
        );
        if !self.is_of_today() || self.ty != resource.object {
            // Versions differ in which empty fields they show.
            codec::normalize(resource.object, &mut object)?;
        }
        codec::set_type_meta(&mut object, &resource.api_version(), &resource.kind);
        Ok(object)
    }
}
