//! Decides commands about templates and their rooms.

use felix_model::{Namespace, TenantId};

use super::{Conflict, Creation, Decision, Refused, check_limit};
use crate::catalogue::{Catalogue, TenantEntry};
use crate::check::{self, Invalid};
use crate::event::Event;
use crate::limits::{ROOMS_PER_TENANT_MAX, TEMPLATES_PER_NAMESPACE_MAX};
use crate::lookup::{Kind, Missing};
use crate::template::{TemplateEntry, TemplateRecord};

impl Catalogue {
    pub(super) fn set_template(&self, template: &TemplateRecord) -> Result<Decision, Refused> {
        check::template(template)?;
        if template.streams.iter().any(|spec| spec.queue.is_some()) {
            self.check_queues_enabled()?;
        }
        let mut template = template.clone();
        if let Some(copies) = self.cluster().copies_to_state() {
            for spec in template.streams.iter_mut().filter(|it| it.durable) {
                spec.replication_factor.get_or_insert(copies);
            }
            let caches = template.caches.iter_mut();
            for spec in caches.filter(|it| it.durable != Some(false)) {
                spec.replication_factor.get_or_insert(copies);
            }
        }
        let space =
            self.find_namespace(template.tenant_id.as_ref(), template.namespace.as_ref())?;
        if let Some(held) = space.templates.get(&template.template) {
            if held.record == template {
                return Ok(Decision::Unchanged);
            }
            if held.record.prefix != template.prefix && !held.rooms.is_empty() {
                return Err(Conflict::RoomsExist {
                    template: template.template.clone(),
                    rooms: held.rooms.len(),
                }
                .into());
            }
        } else {
            check_limit(
                "templates",
                space.templates.len(),
                TEMPLATES_PER_NAMESPACE_MAX,
            )?;
        }
        let meets = |other: &TemplateRecord| {
            other.template != template.template
                && (other.prefix.starts_with(&template.prefix)
                    || template.prefix.starts_with(&other.prefix))
        };
        // If one prefix started with another, a name could belong to two rooms.
        if let Some(other) = space.templates.values().find(|one| meets(&one.record)) {
            return Err(Conflict::PrefixTaken {
                prefix: template.prefix.clone(),
                template: other.record.template.clone(),
            }
            .into());
        }
        Ok(Decision::Change(Event::TemplateSet { template }))
    }

    pub(super) fn remove_template(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        template: &str,
    ) -> Result<Decision, Refused> {
        self.find_template(tenant.as_ref(), namespace.as_ref(), template)?;
        Ok(Decision::Change(Event::TemplateRemoved {
            tenant_id: tenant.clone(),
            namespace: namespace.clone(),
            template: template.to_owned(),
        }))
    }

    pub(super) fn open_room(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        template: &str,
        scope: &str,
    ) -> Result<Decision, Refused> {
        check::room_scope(scope)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        let space = self.find_namespace(tenant.as_ref(), namespace.as_ref())?;
        let held = self.find_template(tenant.as_ref(), namespace.as_ref(), template)?;
        let (streams, caches) = held.record.room(scope).map_err(Invalid::Name)?;
        let creation = Creation {
            cluster: self.cluster(),
            tenant,
            namespace,
            incarnation: self.next_incarnation(),
        };
        // Existing streams and caches may be in use, so they stay unchanged even if their settings differ.
        let (streams, _) = creation.new_streams(space, &streams);
        let (caches, _) = creation.new_caches(space, &caches);
        if streams.is_empty() && caches.is_empty() {
            return Ok(Decision::Unchanged);
        }
        for stream in &streams {
            self.check_history(stream)?;
            self.check_queue(stream)?;
        }
        if !held.rooms.contains(scope) {
            check_limit(
                "rooms of this template",
                held.rooms.len(),
                held.record.rooms_max as usize,
            )?;
            check_limit("rooms", rooms_of(entry), ROOMS_PER_TENANT_MAX)?;
        }
        Ok(Decision::Change(Event::RoomOpened {
            tenant_id: tenant.clone(),
            namespace: namespace.clone(),
            template: template.to_owned(),
            scope: scope.to_owned(),
            streams,
            caches,
            assigned: Vec::new(),
        }))
    }

    /// Finds a template by tenant, namespace and name.
    ///
    /// # Errors
    /// [`Missing`] naming the tenant, namespace or template that is not there.
    pub fn find_template(
        &self,
        tenant: &str,
        namespace: &str,
        template: &str,
    ) -> Result<&TemplateEntry, Missing> {
        let held = self
            .find_namespace(tenant, namespace)?
            .templates
            .get(template);
        let held = held.ok_or_else(|| Missing::new(Kind::Template, template))?;
        Ok(held)
    }
}

fn rooms_of(tenant: &TenantEntry) -> usize {
    let templates = tenant
        .namespaces
        .values()
        .flat_map(|space| space.templates.values());
    templates.map(|one| one.rooms.len()).sum()
}
