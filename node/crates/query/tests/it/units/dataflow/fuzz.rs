//! Fuzz targets for the messages between a statement and a shard, and for stored plans.

use alluvium_core::ids::ViewId;
use alluvium_dataflow::feed::Update;
use alluvium_dataflow::request::{ShardId, ShardRequest, decode_update, encode_update};
use alluvium_dataflow::round_request::{Delivery, Report};
use alluvium_dataflow::snapshot_request::{Grant, Page};
use alluvium_views::dataflow::{
    Block, Bookmark, Journal, JournalEntry, KeyRange, Links, Pack, Progress,
};
use cluster_fuzz::Target;

use crate::stored_plans::{reencoder, with_all_kinds, with_parts};

#[test]
fn shard_request() {
    let id = ShardId { view: ViewId(3), shard: 1, fingerprint: 77 };
    let range = KeyRange { start: vec![1, 2], end: vec![1, 3], skipped: 0 };
    let requests = [ShardRequest::Hold(id, Default::default()), ShardRequest::Scan(5, vec![range])];
    let mut seeds = requests.map(|request| request.encode().to_vec()).to_vec();
    seeds.extend(super::request::snapshot_requests().into_iter().map(|(_, bytes)| bytes));
    seeds.extend([Grant::default().encode().to_vec(), Page::default().encode().to_vec()]);
    seeds.extend(super::request::round_requests().into_iter().map(|(_, bytes)| bytes));
    seeds.extend(super::request::round_responses());
    seeds.push(Block::Entries(vec![(&[1], Some(&[2]))]).encode());
    seeds.push(Progress { round: Some(Box::default()), ..Progress::default() }.encode());
    seeds.push(Progress::default().encode());
    seeds.push(Bookmark::default().encode());
    let links = Links { journal: Some(Journal::new(7)), borrowing: [1].into(), ..Links::default() };
    seeds.push(Progress { links, ..Progress::default() }.encode());
    let entry = [&[9; 16][..], &[1, 0, 0, 0], &[255; 8], &[2, 0, 0, 0, 1, 5]].concat();
    assert_eq!(JournalEntry::decode(&entry).unwrap().rows, [(-1, &[1, 5][..])]);
    seeds.push(entry);
    seeds.push(vec![1, 2, 0, 1, 0, 7, 7, 9]);
    let updates = [Update::Reached(Default::default()), Update::Interrupted("gone".into())];
    seeds.extend(updates.map(|update| encode_update(&update).to_vec()));
    let schema = arrow::datatypes::Schema::empty().into();
    Target::new("shard_request", env!("CARGO_MANIFEST_DIR")).run(seeds, |input| {
        if let Ok(request) = ShardRequest::decode(input) {
            assert_eq!(ShardRequest::decode(&request.encode()), Ok(request));
        }
        if let Ok(delivery) = Delivery::decode(input) {
            assert_eq!(delivery.encode(), input);
        }
        if let Ok(report) = Report::decode(input) {
            assert_eq!(Report::decode(&report.encode()), Ok(report));
        }
        if let Ok(block) = Block::decode(input) {
            assert_eq!(Block::decode(&block.encode()), Ok(block));
        }
        if let Ok(grant) = Grant::decode(input) {
            assert_eq!(Grant::decode(&grant.encode()), Ok(grant));
        }
        if let Ok(page) = Page::decode(input) {
            assert_eq!(page.encode(), input);
        }
        if let Ok(update) = decode_update(&input.to_vec().into(), &schema) {
            decode_update(&encode_update(&update), &schema).unwrap();
        }
        if let Ok(entry) = JournalEntry::decode(input) {
            let rows: usize = entry.rows.iter().map(|(_, row)| 12 + row.len()).sum();
            assert_eq!(20 + rows, input.len());
        }
        if let Ok(pack) = Pack::decode(input) {
            let entries: usize =
                pack.entries().map(|(key, value)| 4 + key.len() + value.len()).sum();
            assert_eq!(1 + entries, input.len());
        }
        if let Ok(bookmark) = Bookmark::decode(input) {
            assert_eq!(bookmark.encode(), input);
        }
        if let Ok(progress) = Progress::decode(input) {
            assert_eq!(Progress::decode(&progress.encode()), Ok(progress));
        }
    });
}

#[tokio::test]
async fn stored_plan() {
    let (world, plans) = with_all_kinds().await;
    let reencode = reencoder(&world);
    let mut seeds = Vec::from_iter(plans.iter().map(|plan| plan.to_vec()));
    seeds.push(with_parts("empty +0 #0 #0", 1, "groups #1 =2 =0 #1 =0 =1").to_vec());
    // A lookup may build DataFusion's list of functions, and a node is larger than its bytes.
    let target = Target::new("stored_plan", env!("CARGO_MANIFEST_DIR")).heap(256, 4 << 20);
    target.input_bytes_max(16 << 10).run(seeds, |input| {
        if let Ok(bytes) = reencode(input) {
            assert_eq!(reencode(&bytes), Ok(bytes.clone()));
        }
    });
}
