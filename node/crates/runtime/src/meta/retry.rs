//! Resolves the outcome of a change that was proposed again after a lost response.
//!
//! An earlier attempt may have committed. A retried CREATE recognizes its own object by
//! `created_at` and definition. A retried DROP cannot tell whether it or another client removed the
//! object.

use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome};

/// The interpretation of an outcome when an earlier attempt may have committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryOutcome {
    /// The outcome is accurate as it is.
    Definite,
    /// The object already exists, possibly because an earlier attempt created it.
    MaybeCreated,
    /// The object does not exist, possibly because an earlier attempt dropped it.
    MaybeDropped,
    /// The guard has refused this attempt, but may have passed an earlier one.
    MaybeApplied,
}

/// Classifies the outcome of the last of several attempts.
pub(super) fn classify(outcome: &MetaOutcome) -> RetryOutcome {
    if matches!(outcome, MetaOutcome::StreamExists { .. } | MetaOutcome::ViewExists { .. }) {
        return RetryOutcome::MaybeCreated;
    }
    if matches!(outcome, MetaOutcome::StreamUnknown { .. } | MetaOutcome::ViewUnknown { .. }) {
        return RetryOutcome::MaybeDropped;
    }
    if *outcome == MetaOutcome::GuardOutdated {
        return RetryOutcome::MaybeApplied;
    }
    RetryOutcome::Definite
}

/// Returns the successful outcome if the catalog holds the object that this very command creates.
pub(super) fn created_by(meta: &Meta, command: &MetaCommand) -> Option<MetaOutcome> {
    if let MetaCommand::Owned { create, .. } | MetaCommand::Guarded { change: create, .. } = command
    {
        return created_by(meta, create);
    }
    if let MetaCommand::CreateStream { definition, created_at, .. } = command {
        let stream = meta.streams().get(&definition.name)?;
        let mut definition = definition.clone();
        definition.schema.declarations_mut().new_sequences.clear();
        let is_own = stream.created_at == *created_at && stream.definition == definition;
        return is_own.then(|| MetaOutcome::StreamCreated(stream.clone()));
    }
    if let MetaCommand::CreateView { definition, created_at, .. } = command {
        let view = &meta.view(&definition.name)?.current;
        let is_own = view.created_at == *created_at && view.definition == *definition;
        return is_own.then(|| MetaOutcome::ViewCreated(view.clone()));
    }
    None
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::Index;
    use alluvium_core::replica::Machine;
    use alluvium_core::schema::{Column, ColumnType, StreamSchema};
    use alluvium_core::stream::{StreamDefinition, Survive};
    use alluvium_core::time::Time;

    use super::*;

    fn definition() -> StreamDefinition {
        let column = Column::new("n", ColumnType::BigInt, true);
        StreamDefinition {
            name: "s".into(),
            schema: StreamSchema::new(vec![column]).unwrap(),
            partition_by: Vec::new(),
            event_time: None,
            partitions: 1,
            retention: None,
            local_retention: None,
            replicas: 3,
            survive: Survive::Node,
            locality: Vec::new(),
        }
    }

    #[test]
    fn a_retried_create_recognizes_its_own_stream() {
        let create = |at| MetaCommand::CreateStream {
            definition: definition(),
            if_not_exists: false,
            created_at: Time(at),
        };
        let mut meta = Meta::default();
        assert_eq!(created_by(&meta, &create(5)), None);
        let first = meta.apply(Index(1), &create(5).encode()).unwrap();
        let again = meta.apply(Index(2), &create(5).encode()).unwrap();
        assert_eq!(classify(&first), RetryOutcome::Definite);
        assert_eq!(classify(&again), RetryOutcome::MaybeCreated);
        assert_eq!(created_by(&meta, &create(5)), Some(first));
        assert_eq!(created_by(&meta, &create(6)), None, "another command created it");
    }
}
