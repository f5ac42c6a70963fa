//! A log that has lost durable blocks, with a watermark.

use std::time::Duration;

use super::*;

const GROUP: GroupId = GroupId(1);
const BLOCK: usize = 4096;

/// An open log with one entry in each of five blocks.
async fn five_blocks() -> (Bench, GroupLog) {
    let mut bench = Bench::simulated();
    bench.watermark = Some(Watermark::new("/node/watermark".into(), "owner"));
    let group = bench.open().await.group(GROUP);
    for index in 0..5 {
        append(&group, vec![Entry { payload: "payload".into(), ..entry(1, index) }]).await.unwrap();
    }
    (bench, group)
}

async fn change_newest(bench: &Bench, change: impl FnOnce(&mut Vec<u8>)) {
    let name = bench.segments().pop().unwrap();
    let mut content = bench.content(&name).await;
    change(&mut content);
    bench.set_content(&name, content).await;
}

async fn is_shortened(bench: &mut Bench) -> bool {
    bench.try_open().await.is_err_and(|error| Shortened::of(&error).is_some())
}

#[tokio::test(start_paused = true)]
async fn no_lost_block_passes_for_a_torn_tail() {
    for at in (1..=5).flat_map(|block| [block * BLOCK, block * BLOCK + 9]) {
        for is_cut in [true, false] {
            let (mut bench, _) = five_blocks().await;
            bench.kill().await;
            change_newest(&bench, |it| if is_cut { it.truncate(at) } else { it[at..].fill(0) })
                .await;
            assert!(is_shortened(&mut bench).await, "at {at}, cut: {is_cut}");
            bench.watermark = None;
            assert!(bench.open().await.durable_block() < 5, "only the watermark shows the loss");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_emptied_watermark_is_refused_and_a_missing_one_is_created() {
    let (mut bench, _) = five_blocks().await;
    bench.kill().await;
    let path = std::path::Path::new("/node/watermark");
    bench.disk.remove(path).unwrap();
    bench.disk.open(path, tristream_base::disk::Open::New).unwrap();
    assert!(
        bench.try_open().await.is_err_and(|it| it.to_string().contains("watermark is damaged"))
    );
    // This is what a crash during its creation leaves.
    bench.disk.rename(path, &path.with_extension("new")).unwrap();
    assert!(bench.open().await.durable_block() >= 5);
}

#[tokio::test(start_paused = true)]
async fn the_only_segment_is_missed() {
    let (mut bench, _) = five_blocks().await;
    bench.kill().await;
    bench.disk.remove(&bench.path(&bench.segments()[0])).unwrap();
    assert!(is_shortened(&mut bench).await);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_payload_in_the_last_block_awaits_repair() {
    let (mut bench, _) = five_blocks().await;
    bench.kill().await;
    change_newest(&bench, |content| {
        let at = content.windows(7).rposition(|bytes| bytes == b"payload").unwrap();
        content[at] ^= 1;
    })
    .await;
    assert_eq!(bench.open().await.faulty(), [(GROUP, 4)]);
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_raises_no_alarm_and_keeps_the_mark_of_a_second_ago() {
    for seed in 0..40 {
        let (mut bench, group) = five_blocks().await;
        tokio::time::sleep(Duration::from_millis(1_100)).await;
        append(&group, entries(1, 5..6)).await.unwrap();
        bench.lose_power(seed).await;
        if seed % 2 == 0 {
            change_newest(&bench, |content| content.truncate(5 * BLOCK)).await;
            assert!(is_shortened(&mut bench).await, "seed {seed}");
        } else {
            bench.open().await;
            assert_eq!(bench.reopen().await.group(GROUP).state().last, Some(id(1, 5)));
        }
    }
}

/// No second passes, so the watermark is never synced in the background.
#[tokio::test(start_paused = true)]
async fn the_only_segment_is_missed_after_a_power_loss() {
    for seed in 0..20 {
        let (mut bench, _) = five_blocks().await;
        bench.lose_power(seed).await;
        bench.disk.remove(&bench.path(&bench.segments()[0])).unwrap();
        assert!(is_shortened(&mut bench).await, "seed {seed}");
    }
}

/// The segment before it has no footer, as if the power had failed before that was written.
#[tokio::test(start_paused = true)]
async fn a_segment_that_has_just_begun_is_missed_after_a_power_loss() {
    for seed in 0..20 {
        let (mut bench, group) = five_blocks().await;
        tokio::time::sleep(Duration::from_millis(1_100)).await;
        let first = bench.segments().remove(0);
        let unsealed = bench.content(&first).await;

        let filling = Entry { payload: vec![7; 1 << 20].into(), ..entry(1, 5) };
        append(&group, vec![filling]).await.unwrap();
        bench.lose_power(seed).await;

        bench.set_content(&first, unsealed).await;
        bench.disk.remove(&bench.path(&bench.segments()[1])).unwrap();
        assert!(is_shortened(&mut bench).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_does_not_seem_stalled_while_a_segment_begins() {
    let sync = Duration::from_millis(640);
    let mut bench = Bench::simulated();
    bench.watermark = Some(Watermark::new("/node/watermark".into(), "owner"));
    let log = bench.open().await;
    bench.simulated.as_ref().unwrap().set_sync_latency(1, sync, sync);

    let group = log.group(GROUP);
    let mut longest = Duration::ZERO;
    let watch = async {
        loop {
            longest = longest.max(log.stalled_for());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        appended = append(&group, entries(1, 0..1)) => appended.unwrap(),
        () = watch => {}
    }
    assert!((sync / 2..=sync).contains(&longest), "{longest:?}");
}
