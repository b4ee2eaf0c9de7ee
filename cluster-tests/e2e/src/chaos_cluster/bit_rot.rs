//! The bit rot fault: one flipped bit on one node, which the cluster must repair by itself.

use anyhow::{Context, Result};
use rand::RngExt as _;

use super::{Run, WAIT_MAX};
use crate::cluster::status::poll;
use crate::rot::{self, Flip};

impl Run<'_> {
    /// Flips a random bit on the victim, which is killed in three rounds of five.
    pub(super) async fn rot(&mut self, victim: usize, stream: &str) -> Result<()> {
        let (target, bit) = (self.rng.random_range(0..5), self.rng.random_range(0..8));
        let (file, place) = (self.rng.random::<u32>() as usize, self.rng.random::<u32>() as usize);
        if target < 3 {
            // A merge can delete the segment before it is flipped.
            let flip = poll(WAIT_MAX, async || {
                let segments = rot::segments(self.cluster.node(victim), stream).await?;
                let path = segments.get(file % segments.len().max(1));
                path.map(|path| Flip::new(path, |length| place % length, bit)).transpose()
            });
            let flip = flip.await.context("wait for a segment")?;
            self.flip = Some(flip);
            return if target == 2 { self.cluster.kill(victim).await } else { Ok(()) };
        }
        self.cluster.kill(victim).await?;
        let node = self.cluster.node(victim);
        let path = if target == 3 { rot::state_manifest(node)? } else { rot::raft_log(node)? };
        // Damage to the last record of either file cannot be told from a torn write.
        Flip::new(&path, |length| place % length.div_ceil(2).max(1), bit).map(drop)
    }

    /// Starts the victim if it is down, and waits until the damage is repaired.
    pub(super) async fn wait_rot_repaired(&mut self) -> Result<()> {
        self.cluster.restart_dead().await?;
        if let Some(flip) = self.flip.take() {
            let gone = poll(WAIT_MAX, async || Ok(flip.is_gone().then_some(())));
            gone.await.context("the damaged segment is still there")?;
        }
        self.cluster.wait_repaired(WAIT_MAX).await
    }
}
