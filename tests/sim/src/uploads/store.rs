//! Models an object store whose requests land in any order.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_engine::history::{Manifest, ObjectName, Section, Sections, Span};
use felix_model::Offset;

#[derive(Clone, Debug)]
pub(super) enum Object {
    /// The id of the batch at each offset.
    Piece(BTreeMap<Offset, u64>),
    Encoded(Vec<u8>),
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) name: ObjectName,
    /// `None` deletes the object.
    pub(super) object: Option<Object>,
    /// The leader that waits for the answer, if any still does.
    pub(super) sender: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Store {
    pub(super) objects: BTreeMap<ObjectName, Object>,
    pub(super) in_flight: Vec<Request>,
}

impl Store {
    pub(super) fn put(&mut self, sender: u64, name: ObjectName, object: Object) {
        self.in_flight.push(Request {
            name,
            object: Some(object),
            sender: Some(sender),
        });
    }

    pub(super) fn delete(&mut self, name: ObjectName) {
        self.in_flight.push(Request {
            name,
            object: None,
            sender: None,
        });
    }

    pub(super) fn is_awaited_by(&self, sender: u64) -> bool {
        self.in_flight.iter().any(|it| it.sender == Some(sender))
    }

    /// Stops waiting for a leader's requests. They may still land.
    pub(super) fn give_up(&mut self, sender: u64) {
        for request in &mut self.in_flight {
            request.sender.take_if(|it| *it == sender);
        }
    }

    pub(super) fn carry_out(&mut self, request: Request) {
        match request.object {
            Some(object) => self.objects.insert(request.name, object),
            None => self.objects.remove(&request.name),
        };
    }

    /// Reads a manifest and all its sections.
    pub(super) fn read_manifest(&self, name: &ObjectName) -> Option<(Arc<Manifest>, Sections)> {
        let (manifest, sections) = self.read_remains(name)?;
        let is_read = |span: &Span| sections.contains_key(&span.name);
        let is_whole = manifest.sections.iter().all(is_read);
        is_whole.then_some((manifest, sections))
    }

    /// Reads a manifest and those of its sections that can be read.
    pub(super) fn read_remains(&self, name: &ObjectName) -> Option<(Arc<Manifest>, Sections)> {
        let manifest = Manifest::decode(self.encoded(name)?).ok()?;
        let read = |span: &Span| {
            let section = Section::decode(self.encoded(&span.name)?).ok()?;
            Some((span.name, Arc::new(section)))
        };
        let sections: Sections = manifest.sections.iter().filter_map(read).collect();
        Some((Arc::new(manifest), sections))
    }

    pub(super) fn read_batch(&self, piece: &ObjectName, offset: Offset) -> Option<u64> {
        match self.objects.get(piece)? {
            Object::Piece(batches) => batches.get(&offset).copied(),
            Object::Encoded(_) => None,
        }
    }

    fn encoded(&self, name: &ObjectName) -> Option<&[u8]> {
        match self.objects.get(name)? {
            Object::Encoded(bytes) => Some(bytes),
            Object::Piece(_) => None,
        }
    }
}
