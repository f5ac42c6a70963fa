//! A sync counts only if its segment still has a name.

use super::segment::ALIGN_BYTES;
use super::*;

const GROUP: GroupId = GroupId(1);

/// Puts a copy in the place of a file of the log.
async fn replace_by_a_copy(bench: &Bench, name: &str) {
    bench.disk.open(&bench.path("copy"), Open::New).unwrap();
    bench.set_content("copy", bench.content(name).await).await;
    bench.disk.rename(&bench.path("copy"), &bench.path(name)).unwrap();
}

#[tokio::test]
async fn nothing_is_acknowledged_once_the_open_segment_is_replaced_by_a_copy() {
    for mut bench in [Bench::simulated(), Bench::real()] {
        let log = bench.open().await;
        let group = log.group(GROUP);
        append(&group, entries(1, 0..1)).await.unwrap();

        replace_by_a_copy(&bench, &bench.segments().pop().unwrap()).await;
        let error = append(&group, entries(1, 1..2)).await.unwrap_err();
        assert!(error.to_string().contains("replaced by a copy"), "{error}");
        assert!(bench.failure().await.contains("replaced by a copy"));

        drop((log, group));
        bench.stop().await;
        let log = bench.open().await;
        assert_eq!(read_all(&log.group(GROUP)).await, entries(1, 0..1));
        bench.stop().await;
    }
}

#[tokio::test]
async fn a_file_system_that_counts_no_links_stops_no_log() {
    let mut bench = Bench::simulated();
    bench.simulated.as_ref().unwrap().count_no_links();
    bench.config.segment_bytes = 10 * ALIGN_BYTES;
    let log = bench.open().await;

    for index in 0..40 {
        append(&log.group(GROUP), entries(1, index..index + 1)).await.unwrap();
    }
    assert!(bench.segments().len() > 1);
    bench.stop().await;
}
