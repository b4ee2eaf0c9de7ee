//! The *forms* in which state can have a part of an erased key.
//!
//! Form 0 is the part itself. Each other is a [spelling](crate::fold::Derivation) of it, such as
//! its lower case, or a value that has it. Each part of a key can be in another form.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::cast;
use arrow::datatypes::DataType;

use crate::fold::{Embedding, Evaluate, spell, text_of};

/// The form of the JSON documents whose fields are parts of the key.
pub(super) const DOCUMENT_FORM: usize = 1;

/// A form after the first.
#[derive(Clone, Debug)]
pub(super) enum Form {
    /// An earlier form, as an expression converts it.
    Spelled { earlier: usize, spelling: Spelling },
    /// An earlier form, in whose place some rows have a constant.
    Chosen {
        earlier: usize,
        /// The constants that no erased key may equal, because those rows could not come back.
        reserved: Vec<String>,
    },
    /// A value that has one part or all parts among its components.
    Embedded(Embedding),
    /// A JSON document. The first parts of the key are at these paths.
    Document(Vec<Vec<String>>),
}

/// An expression over one part of a key.
#[derive(Clone, Debug)]
pub(super) struct Spelling {
    pub expression: Arc<dyn Evaluate>,
    /// The type in which it reads the part.
    pub input: DataType,
}

/// A part of the key, and a spelling of its plain value.
pub(super) type SpelledPart = (usize, Spelling);

/// The parts that a [widened](super::erasure_trace) erasure compares by a spelled form, each with
/// that form.
#[derive(Clone, Copy, Debug)]
pub(super) struct Widening([Option<(usize, usize)>; Widening::PARTS_MAX]);

/// The forms of one erasure.
#[derive(Clone, Debug, Default)]
pub(super) struct Forms {
    numbered: Vec<Form>,
    /// The spellings that the trace has met, whether or not rows can be found by them.
    pub spelled_parts: Vec<SpelledPart>,
}

impl Widening {
    pub const PARTS_MAX: usize = 4;

    /// Returns the widening by some spellings, if there are any, and adds their forms.
    pub fn by(spellings: &[SpelledPart], forms: &mut Forms) -> Option<Widening> {
        let parts = std::array::from_fn(|index| {
            let (part, spelling) = spellings.get(index)?.clone();
            Some((part, forms.add(Form::Spelled { earlier: 0, spelling })))
        });
        (!spellings.is_empty()).then_some(Widening(parts))
    }

    /// Returns the form by which a part is compared, if that part is widened.
    pub fn form_of(&self, part: usize) -> Option<usize> {
        self.0.iter().flatten().find(|it| it.0 == part).map(|it| it.1)
    }
}

impl Spelling {
    /// Returns true if it gives no two keys the same value.
    pub fn is_injective(&self) -> bool {
        self.expression.is_injective()
            || (self.input.is_integer() && self.expression.is_integer_cast())
    }
}

impl Forms {
    /// Returns a form, unless it is the first.
    pub fn get(&self, form: usize) -> Option<&Form> {
        self.numbered.get(form.checked_sub(1)?)
    }

    /// Returns the number of a form, if it has one. Equal expressions give equal forms.
    pub fn find(&self, form: &Form) -> Option<usize> {
        let text = format!("{form:?}");
        Some(1 + self.numbered.iter().position(|known| format!("{known:?}") == text)?)
    }

    /// Returns the number of a form, and adds it if it is new.
    pub fn add(&mut self, form: Form) -> usize {
        self.find(&form).unwrap_or_else(|| {
            self.numbered.push(form);
            self.numbered.len()
        })
    }

    /// Returns the paths of the parts that are fields of JSON.
    pub fn paths(&self) -> &[Vec<String>] {
        if let Some(Form::Document(paths)) = self.get(DOCUMENT_FORM) { paths } else { &[] }
    }

    pub fn embedding(&self, form: usize) -> Option<&Embedding> {
        if let Form::Embedded(embedding) = self.get(form)? { Some(embedding) } else { None }
    }

    /// Returns true if no two keys look alike in a form.
    pub fn is_exact(&self, form: usize) -> bool {
        match self.get(form) {
            None | Some(Form::Document(_)) => true,
            Some(Form::Spelled { earlier, spelling }) => {
                spelling.is_injective() && self.is_exact(*earlier)
            }
            Some(Form::Chosen { .. }) => false,
            Some(Form::Embedded(embedding)) => embedding.is_exact(),
        }
    }

    /// Converts one plain value to a form. Returns `None` if it has no such spelling, or if the
    /// form is a composed value. The field of a document stays plain.
    pub fn convert(&self, form: usize, plain: &ArrayRef) -> Option<ArrayRef> {
        match self.get(form) {
            None | Some(Form::Document(_)) => Some(Arc::clone(plain)),
            Some(Form::Spelled { earlier, spelling }) => {
                let value = cast(&self.convert(*earlier, plain)?, &spelling.input).ok()?;
                spell(&*spelling.expression, &value)
            }
            Some(Form::Chosen { earlier, .. }) => self.convert(*earlier, plain),
            Some(Form::Embedded(_)) => None,
        }
    }

    /// Returns true if one plain value equals a reserved constant of a form, in any spelling on the
    /// way to that form.
    pub fn is_reserved(&self, mut form: usize, plain: &ArrayRef) -> bool {
        let mut constants: Vec<&String> = Vec::new();
        loop {
            let text = self.convert(form, plain).and_then(|value| text_of(&value));
            if text.is_some_and(|text| constants.contains(&&text)) {
                return true;
            }
            form = match self.get(form) {
                Some(Form::Chosen { earlier, reserved }) => {
                    constants.extend(reserved);
                    *earlier
                }
                Some(Form::Spelled { earlier, .. }) => *earlier,
                _ => return false,
            };
        }
    }
}
