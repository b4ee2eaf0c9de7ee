//! Walks syntax trees.
//!
//! sqlparser instantiates the traversal of its whole grammar for each type of visitor, which costs
//! far more compile time and code than the visitor itself. These traits pass every visitor through
//! one trait object instead. `clippy.toml` forbids the direct calls.
#![expect(clippy::disallowed_methods, reason = "this module makes the direct calls")]

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, ObjectName, Query, Select, Statement, TableFactor, ValueWithSpan, Visit, VisitMut,
    Visitor, VisitorMut,
};

/// A tree that can be read.
pub trait Walk: Visit + Sized {
    /// Visits the tree until the visitor breaks.
    fn walk<V: Visitor>(&self, visitor: &mut V) -> ControlFlow<V::Break> {
        let mut kept = KeepsBreak { visitor, flow: ControlFlow::Continue(()) };
        let _ = self.visit(&mut Erased::<dyn Visitor<Break = ()>>(&mut kept));
        kept.flow
    }

    /// Visits each expression before its parts.
    fn walk_exprs<B>(&self, visit: impl FnMut(&Expr) -> ControlFlow<B>) -> ControlFlow<B> {
        self.walk(&mut Exprs(visit))
    }
}

/// A tree that can be edited.
pub trait Edit: VisitMut + Sized {
    /// Visits the tree until the visitor breaks.
    fn edit<V: VisitorMut>(&mut self, visitor: &mut V) -> ControlFlow<V::Break> {
        let mut kept = KeepsBreak { visitor, flow: ControlFlow::Continue(()) };
        let _ = self.visit(&mut Erased::<dyn VisitorMut<Break = ()>>(&mut kept));
        kept.flow
    }

    /// Visits each expression after its parts.
    fn edit_exprs<B>(&mut self, visit: impl FnMut(&mut Expr) -> ControlFlow<B>) -> ControlFlow<B> {
        self.edit(&mut Exprs(visit))
    }
}

impl<T: Visit> Walk for T {}
impl<T: VisitMut> Edit for T {}

/// The only visitor that sqlparser sees.
struct Erased<'a, V: ?Sized>(&'a mut V);

/// Gives a visitor the break type `()`, and keeps the value with which it breaks.
struct KeepsBreak<'a, V, B> {
    visitor: &'a mut V,
    flow: ControlFlow<B>,
}

/// Implements a visitor trait for [`Erased`] and [`KeepsBreak`]. `$node` is `&` or `&mut`.
macro_rules! forward {
    ($visitor:ident, $($node:tt)+) => {
        forward! { @hooks $visitor:
            pre_visit_query post_visit_query ($($node)+ Query)
            pre_visit_select post_visit_select ($($node)+ Select)
            pre_visit_relation post_visit_relation ($($node)+ ObjectName)
            pre_visit_table_factor post_visit_table_factor ($($node)+ TableFactor)
            pre_visit_expr post_visit_expr ($($node)+ Expr)
            pre_visit_statement post_visit_statement ($($node)+ Statement)
            pre_visit_value post_visit_value ($($node)+ ValueWithSpan)
        }
    };
    (@hooks $visitor:ident: $($($hook:ident)+ ($node:ty))+) => {
        #[deny(clippy::missing_trait_methods)]
        impl<V: $visitor<Break = ()> + ?Sized> $visitor for Erased<'_, V> {
            type Break = ();

            $($(fn $hook(&mut self, node: $node) -> ControlFlow<()> {
                self.0.$hook(node)
            })+)+
        }

        impl<V: $visitor> $visitor for KeepsBreak<'_, V, V::Break> {
            type Break = ();

            $($(fn $hook(&mut self, node: $node) -> ControlFlow<()> {
                self.visitor.$hook(node).map_break(|value| self.flow = ControlFlow::Break(value))
            })+)+
        }
    };
}

forward!(Visitor, &);
forward!(VisitorMut, &mut);

/// A function that visits expressions.
struct Exprs<F>(F);

impl<B, F: FnMut(&Expr) -> ControlFlow<B>> Visitor for Exprs<F> {
    type Break = B;

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<B> {
        self.0(expr)
    }
}

impl<B, F: FnMut(&mut Expr) -> ControlFlow<B>> VisitorMut for Exprs<F> {
    type Break = B;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<B> {
        self.0(expr)
    }
}
