//! The fingerprint of a fold's stored groups. See [`crate::fingerprint`].

use super::definition::{Definition, Window, WindowKind};
use crate::fingerprint::{call_text, hash, type_text};

/// The version of the stored group layout. Increment it whenever the layout changes.
const LAYOUT_VERSION: u64 = 1;

impl Definition {
    /// Returns the value for [`Definition::fingerprint`]: a hash of everything that determines the
    /// layout of stored groups. The expressions are excluded: they only determine the values, and
    /// a view's meaning never changes within a generation.
    #[must_use]
    pub fn layout_hash(&self) -> u64 {
        let mut parts = vec![LAYOUT_VERSION.to_string()];
        parts.extend(self.groups.iter().map(|group| type_text(&group.data_type)));
        parts.extend(self.aggregates.iter().map(|column| call_text(&column.call)));
        parts.push(self.window.map_or_else(|| "None".to_owned(), window_text));
        hash(&parts.join("|"))
    }
}

fn window_text(window: Window) -> String {
    let kind = match window.kind {
        WindowKind::Tumble { size } => format!("Tumble {{ size: {size} }}"),
        WindowKind::Zoned { size } => format!("Zoned {{ size: {size} }}"),
        WindowKind::Hop { slide, size } => format!("Hop {{ slide: {slide}, size: {size} }}"),
        WindowKind::Session { gap } => format!("Session {{ gap: {gap} }}"),
    };
    format!("Some(Window {{ group: {}, kind: {kind} }})", window.group)
}
