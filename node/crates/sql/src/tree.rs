//! Walks plans and their expressions.
//!
//! DataFusion instantiates the traversal of every kind of node for each closure that it is given,
//! which costs far more compile time and code than the closure itself. These traits pass every
//! closure as a trait object instead. `clippy.toml` forbids the direct calls.
#![expect(clippy::disallowed_methods, reason = "this module makes the direct calls")]

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};

/// The result of rewriting a node.
type Rewritten<T> = Result<Transformed<T>>;
/// The result of visiting a node, which says how the traversal goes on.
type Visited = Result<TreeNodeRecursion>;
type Rewriter<'a, T> = &'a mut dyn FnMut(T) -> Rewritten<T>;
type Visitor<'a, T> = &'a mut dyn FnMut(&T) -> Visited;

/// A plan or an expression. The methods have the names and meanings of those of [`TreeNode`], so a
/// module imports this trait in its place.
pub trait Tree: TreeNode {
    /// Visits each node before its children.
    fn apply<'n>(&'n self, mut visit: impl FnMut(&'n Self) -> Visited) -> Visited {
        TreeNode::apply(self, &mut visit as &mut dyn FnMut(&'n Self) -> Visited)
    }

    /// Visits the direct children.
    fn apply_children<'n>(&'n self, mut visit: impl FnMut(&'n Self) -> Visited) -> Visited {
        TreeNode::apply_children(self, &mut visit as &mut dyn FnMut(&'n Self) -> Visited)
    }

    /// Returns true if any node passes the test.
    fn exists(&self, mut test: impl FnMut(&Self) -> Result<bool>) -> Result<bool> {
        TreeNode::exists(self, &mut test as &mut dyn FnMut(&Self) -> Result<bool>)
    }

    /// Rewrites the direct children.
    fn map_children(self, mut rewrite: impl FnMut(Self) -> Rewritten<Self>) -> Rewritten<Self> {
        TreeNode::map_children(self, &mut rewrite as Rewriter<'_, Self>)
    }

    /// Rewrites each node before its children.
    fn transform_down(self, mut rewrite: impl FnMut(Self) -> Rewritten<Self>) -> Rewritten<Self> {
        TreeNode::transform_down(self, &mut rewrite as Rewriter<'_, Self>)
    }

    /// Rewrites each node after its children.
    fn transform_up(self, mut rewrite: impl FnMut(Self) -> Rewritten<Self>) -> Rewritten<Self> {
        TreeNode::transform_up(self, &mut rewrite as Rewriter<'_, Self>)
    }
}

impl<T: TreeNode> Tree for T {}

/// The traversals that only a logical plan has.
pub trait PlanTree: Sized {
    /// Visits the expressions of this node, but not those of its inputs.
    fn visit_expressions(&self, visit: impl FnMut(&Expr) -> Visited) -> Visited;

    /// Visits each node before its subqueries and its inputs.
    fn visit_all(&self, visit: impl FnMut(&Self) -> Visited) -> Visited;

    /// Rewrites the expressions of this node, but not those of its inputs.
    fn rewrite_expressions(self, rewrite: impl FnMut(Expr) -> Rewritten<Expr>) -> Rewritten<Self>;

    /// Rewrites each node before its subqueries and its inputs.
    fn rewrite_all_down(self, rewrite: impl FnMut(Self) -> Rewritten<Self>) -> Rewritten<Self>;

    /// Rewrites each node after its subqueries and its inputs.
    fn rewrite_all_up(self, rewrite: impl FnMut(Self) -> Rewritten<Self>) -> Rewritten<Self>;
}

impl PlanTree for LogicalPlan {
    fn visit_expressions(&self, mut visit: impl FnMut(&Expr) -> Visited) -> Visited {
        self.apply_expressions(&mut visit as Visitor<'_, Expr>)
    }

    fn visit_all(&self, mut visit: impl FnMut(&Self) -> Visited) -> Visited {
        self.apply_with_subqueries(&mut visit as Visitor<'_, Self>)
    }

    fn rewrite_expressions(
        self,
        mut rewrite: impl FnMut(Expr) -> Rewritten<Expr>,
    ) -> Rewritten<Self> {
        self.map_expressions(&mut rewrite as Rewriter<'_, Expr>)
    }

    fn rewrite_all_down(self, mut rewrite: impl FnMut(Self) -> Rewritten<Self>) -> Rewritten<Self> {
        self.transform_down_with_subqueries(&mut rewrite as Rewriter<'_, Self>)
    }

    fn rewrite_all_up(self, mut rewrite: impl FnMut(Self) -> Rewritten<Self>) -> Rewritten<Self> {
        self.transform_up_with_subqueries(&mut rewrite as Rewriter<'_, Self>)
    }
}
