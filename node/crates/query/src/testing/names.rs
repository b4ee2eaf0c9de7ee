//! Schemas, renamed views and altered streams of [`MemHost`](super::MemHost).

use std::sync::Arc;

use alluvium_core::index::IndexChange;
use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::{AlterStream, RenameView, SchemaRefusal, StorePlan, split_table_name};

use super::Streams;
use crate::host::HostError;

impl Streams {
    pub(super) fn create_schema(
        &mut self,
        name: &str,
        if_not_exists: bool,
    ) -> Result<(), SchemaRefusal> {
        if self.schemas.contains_key(name) {
            return if if_not_exists {
                Ok(())
            } else {
                Err(SchemaRefusal::Exists { name: name.into() })
            };
        }
        self.stream_id += 1;
        Arc::make_mut(&mut self.schemas).insert(name.into(), self.stream_id);
        Ok(())
    }

    pub(super) fn drop_schema(&mut self, name: &str, if_exists: bool) -> Result<(), SchemaRefusal> {
        let mut tables = self.by_name.keys().chain(self.views.keys());
        if tables.any(|table| split_table_name(table).0 == name) {
            return Err(SchemaRefusal::NotEmpty { name: name.into() });
        }
        match Arc::make_mut(&mut self.schemas).remove(name) {
            None if !if_exists => Err(SchemaRefusal::Unknown { name: name.into() }),
            None | Some(_) => Ok(()),
        }
    }

    pub(super) fn alter_stream(&mut self, alter: &AlterStream) {
        let found = self.by_name.extract_if(.., |_, kept| kept.stream.id == alter.id).next();
        let Some((name, mut kept)) = found else { return };
        Arc::make_mut(&mut kept.stream).definition.clone_from(&alter.definition);
        self.by_name.insert(alter.definition.name.clone(), kept);
        let views = self.views.values_mut().map(|kept| &mut kept.entry.current);
        for view in views.filter(|view| alter.readers.contains_key(&view.id)) {
            alter.apply_to(Arc::make_mut(view), &name);
        }
    }

    pub(super) fn index_view(&mut self, name: &str, change: &IndexChange) -> Result<(), HostError> {
        let kept = self.views.get_mut(name).ok_or(HostError::UnknownView { name: name.into() })?;
        change.apply_to(&mut Arc::make_mut(&mut kept.entry.current).definition.options.indexes);
        Ok(())
    }

    pub(super) fn set_change_log(&mut self, command: SetChangeLog) -> Result<(), HostError> {
        let SetChangeLog { name, log } = command;
        let kept = self.views.get_mut(&name).ok_or(HostError::UnknownView { name })?;
        Arc::make_mut(&mut kept.entry.current).definition.options.change_log = log;
        Ok(())
    }

    pub(super) fn store_plan(&mut self, command: &StorePlan) {
        for view in self.views.values_mut().map(|kept| &mut kept.entry.current) {
            if view.id == command.view && view.next_plan_number() == command.plan.number {
                Arc::make_mut(view).plan = Some(command.plan.clone());
            }
        }
    }

    pub(super) fn rename_view(&mut self, rename: &RenameView) {
        let views = self.views.values_mut().map(|kept| &mut kept.entry.current);
        for view in views.filter(|view| rename.concerns(view)) {
            rename.apply_to(Arc::make_mut(view));
        }
        let renamed = self.views.remove(&rename.name);
        self.views.extend(renamed.map(|kept| (rename.new_name.clone(), kept)));
    }
}
