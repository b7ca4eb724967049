//! Converts a stored object, in protobuf or JSON, from the version that it was written in to the requested
//! one.

use apimachinery::{
    gvk,
    schema::{Resource, Storage as Location, TypeId},
};
use tree::Value;

use super::{codec, retired_versions};
use crate::conversion;

/// The version that an object was written in.
pub struct WrittenVersion<'a> {
    api_version: &'a str,
    group_version: (&'a str, &'a str),
    /// The type that decodes it.
    pub ty: TypeId,
    /// The type that has its defaults; `None` for the current storage version, which is returned as stored.
    defaults: Option<TypeId>,
}

impl<'a> WrittenVersion<'a> {
    /// The current storage version.
    pub fn today(at: &'a Location) -> Self {
        Self { api_version: "", group_version: (&*at.group, &*at.version), ty: at.object, defaults: None }
    }

    /// Resolves an object's apiVersion and kind; `None` if there is no such kind.
    pub fn named(
        (resource, at): (&Resource, &'a Location),
        api_version: &'a str,
        kind: &str,
    ) -> Option<Self> {
        let (group, version) = gvk::split(api_version).ok()?;
        if group == at.group && version == at.version {
            return Some(Self::today(at));
        }
        let (ty, defaults) = match conversion::retired_versions::type_of((resource, at), api_version, kind) {
            Some(ty) => (ty, at.object),
            None => {
                // This beta has the messages of `events.k8s.io/v1`, not those of the core group, in which
                // Events are stored.
                let like = if api_version == "events.k8s.io/v1beta1" { "v1" } else { version };
                api::object_type(group, like, kind).map(|ty| (ty, ty))?
            }
        };
        Some(Self { api_version, group_version: (group, version), ty, defaults: Some(defaults) })
    }

    pub fn is_of_today(&self) -> bool {
        self.defaults.is_none()
    }

    /// Decodes a message of this version.
    pub fn decode(&self, kind: &str, raw: &[u8]) -> Result<Value, String> {
        match self.is_of_today() {
            true => codec::decode(self.ty, raw),
            false => retired_versions::decode(self.ty, (self.api_version, kind), raw),
        }
    }

    /// Converts a value of this version to the resource's version. As upstream, it first gets the defaults of
    /// its own version, since an absent field may mean something else in another.
    pub fn shown_as(&self, resource: &Resource, mut object: Value) -> Result<Value, String> {
        if let Some(complete) = kinds::strategy(&resource.group, &resource.kind).complete {
            complete(&mut object);
        }
        if let Some(defaults) = self.defaults {
            // A retired version uses the defaults of `v1`, except for those that this call fills in first.
            conversion::of_retired(&mut object, &resource.kind, self.api_version);
            conversion::agree(&resource.group, &resource.kind, &mut object);
            // Defaults apply only inside existing structs, and JSON may omit empty ones.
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
