//! Tests chunks that the store has written without their data, because it could not read the commit
//! record that held it.

use super::*;

#[test]
fn chunks_without_data_are_written_again_before_their_messages_leave_memory() {
    let bench = Bench::new();
    for _ in 0..8 {
        bench.publish([vec![b'm'; 64 << 10]], true);
        bench.commit();
    }
    bench.node.state().journal().request_paging(usize::MAX);
    let mut group = bench.seal().unwrap();
    let mut batch = std::mem::take(&mut group.batch);
    batch.chunks.iter_mut().for_each(|chunk| chunk.data = Vec::new().into());
    let gcn = bench.store.write(batch.clone()).unwrap();
    let keys = Vec::from_iter(batch.chunks.iter().map(|chunk| chunk.key(gcn)));
    assert!(!keys.is_empty());
    bench.node.chunk_loader().replace_unwritten(&keys, || bench.node.written(&mut group, gcn), NOW);
    bench.node.synced(group, NOW);
    bench.node.tick(NOW);
    bench.commit();

    let bench = bench.crash();
    bench.node.executor().with_queue(&bench.main, &mut Turn::new(NOW), |queue, fx| {
        queue.load_ready(fx);
    });
    bench.read_all();
    assert_eq!(bench.ready(), (8, 0));
}
