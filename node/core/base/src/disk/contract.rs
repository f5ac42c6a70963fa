//! The contract of `Disk` and `File`: one test suite for the real and the simulated disk.

use std::path::Path;

use bytes::Bytes;

use super::*;

async fn every_disk(disk: &dyn Disk, root: &Path) {
    let dir = root.join("a/b");
    disk.create_dir_all(&dir).unwrap();
    disk.create_dir_all(&dir).unwrap();
    names(disk, &dir).await;
    files(disk, &dir).await;
    direct_writes(disk, &dir).await;
    lost_names(disk, &dir).await;
    locks(disk, &dir);
    let space = disk.space(&dir).await.unwrap();
    assert!(space.free_bytes <= space.total_bytes);
    assert!(space.total_bytes > 0);
}

async fn names(disk: &dyn Disk, dir: &Path) {
    let x = dir.join("x");
    let y = dir.join("y");
    assert!(disk.list(&dir.join("absent")).is_err());
    assert_eq!(disk.open(&x, Open::Existing).err().unwrap().kind(), io::ErrorKind::NotFound);
    assert!(disk.open(&dir.join("absent/x"), Open::New).is_err());
    let file = disk.open(&y, Open::New).unwrap();
    file.write_at(0, vec![Bytes::from_static(b"why")]).await.unwrap();
    disk.open(&x, Open::New).unwrap();
    assert_eq!(disk.open(&x, Open::New).err().unwrap().kind(), io::ErrorKind::AlreadyExists);
    assert_eq!(disk.list(dir).unwrap(), ["x", "y"]);

    let replaced = disk.open(&x, Open::Existing).unwrap();
    disk.rename(&y, &x).unwrap();
    disk.sync_dir(dir).await.unwrap();
    assert_eq!(disk.list(dir).unwrap(), ["x"]);
    assert!(replaced.is_empty().unwrap(), "an open file outlives its name");
    let renamed = disk.open(&x, Open::Existing).unwrap();
    assert_eq!(&renamed.read_at(0, 3).await.unwrap()[..], b"why");

    disk.remove(&x).unwrap();
    assert_eq!(disk.remove(&x).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(&renamed.read_at(0, 3).await.unwrap()[..], b"why");
    assert_eq!(disk.list(dir).unwrap(), Vec::<String>::new());
}

async fn files(disk: &dyn Disk, dir: &Path) {
    let file = disk.open(&dir.join("f"), Open::New).unwrap();
    assert!(file.is_empty().unwrap());
    let parts = vec![Bytes::from_static(b"hello "), Bytes::from_static(b"world")];
    file.write_synced(2, parts).await.unwrap();
    assert_eq!(file.len().unwrap(), 13);
    assert_eq!(&file.read_at(0, 13).await.unwrap()[..], b"\0\0hello world");
    let beyond = file.read_at(10, 4).await.unwrap_err();
    assert_eq!(beyond.kind(), io::ErrorKind::UnexpectedEof);

    file.write_at(8, vec![Bytes::from_static(b"W")]).await.unwrap();
    file.sync().await.unwrap();
    file.set_len(10).await.unwrap();
    file.set_len(12).await.unwrap();
    let again = disk.open(&dir.join("f"), Open::Existing).unwrap();
    assert_eq!(&again.read_at(0, 12).await.unwrap()[..], b"\0\0hello Wo\0\0");

    file.allocate(14).await.unwrap();
    assert_eq!(&again.read_at(0, 14).await.unwrap()[..], b"\0\0hello Wo\0\0\0\0");
    file.allocate(3).await.unwrap();
    assert_eq!(file.len().unwrap(), 14, "it never cuts");

    let part = |at: usize| Bytes::from(vec![at as u8; at % 3]);
    let parts: Vec<Bytes> = (0..3000).map(part).collect();
    let whole = parts.concat();
    file.write_at(100, parts).await.unwrap();
    assert_eq!(file.len().unwrap(), 100 + whole.len() as u64);
    assert_eq!(file.read_at(100, whole.len()).await.unwrap(), whole);

    let end = 100 + whole.len() as u64;
    let read = file.read_ranges(vec![100..end, end - 1..end + 1, 2..2, 2..7]).await;
    assert_eq!(read[0].as_ref().unwrap(), &whole);
    let beyond = read[1].as_ref().unwrap_err();
    assert_eq!(beyond.kind(), io::ErrorKind::UnexpectedEof, "the other ranges are read");
    assert!(read[2].as_ref().unwrap().is_empty());
    assert_eq!(&read[3].as_ref().unwrap()[..], b"hello");
    assert_eq!(read.len(), 4);
}

/// Large and small, aligned and not, over bytes that were just read and beyond the end, under a new
/// name.
async fn direct_writes(disk: &dyn Disk, dir: &Path) {
    let file = disk.open(&dir.join("d"), Open::New).unwrap();
    disk.rename(&dir.join("d"), &dir.join("e")).unwrap();
    let reader = disk.open(&dir.join("e"), Open::Existing).unwrap();
    let mut whole = Vec::new();
    let writes = [(0, 4096), (4096, 1 << 20), (8192, 4096), (0, 1 << 17), (1, 1 << 17)];
    let more = [(4096, (1 << 17) + 1), (1 << 20, 1 << 18), (1 << 21, 1 << 16), (1 << 21, 4096)];
    for (turn, (offset, len)) in writes.into_iter().chain(more).enumerate() {
        let bytes: Bytes = (0..len).map(|at| (at % 251 + turn) as u8).collect();
        let parts = vec![bytes.slice(..7), Bytes::new(), bytes.slice(7..)];
        file.write_direct(offset as u64, parts).await.unwrap();
        whole.resize(whole.len().max(offset + len), 0);
        whole[offset..offset + len].copy_from_slice(&bytes);
        assert_eq!(reader.len().unwrap(), whole.len() as u64);
        assert!(reader.read_at(0, whole.len()).await.unwrap() == whole, "after write {turn}");
    }
}

async fn lost_names(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("named");
    let copy = dir.join("copy");
    let file = disk.open(&path, Open::New).unwrap();
    let other_handle = disk.open(&path, Open::Existing).unwrap();
    let id = disk.file_id(&path).await.unwrap();
    let parts = || vec![Bytes::from_static(b"bytes")];

    file.expect_name(&path);
    file.write_synced(0, parts()).await.unwrap();
    assert_eq!(file.links().await, Some(1));
    assert_eq!(disk.file_id(&path).await.unwrap(), id);

    disk.open(&copy, Open::New).unwrap();
    disk.rename(&copy, &path).unwrap();
    assert_eq!(file.links().await, Some(0));
    assert_ne!(disk.file_id(&path).await.unwrap(), id);
    assert_eq!(disk.file_id(&copy).await.unwrap_err().kind(), io::ErrorKind::NotFound);

    other_handle.sync().await.unwrap();
    for call in [file.sync(), file.write_synced(0, parts()), file.write_direct(0, parts())] {
        assert_eq!(call.await.unwrap_err().to_string(), LostFile::at(&path).to_string());
    }
}

fn locks(disk: &dyn Disk, dir: &Path) {
    let guard = disk.lock(dir).unwrap();
    assert_eq!(disk.lock(dir).err().unwrap().kind(), io::ErrorKind::WouldBlock);
    drop(guard);
    drop(disk.lock(dir).unwrap());
}

#[tokio::test]
async fn the_real_disk_keeps_the_contract() {
    let root = tempfile::tempdir().unwrap();
    every_disk(&RealDisk, root.path()).await;
}

/// The kernel reads ahead of a reader, into the range that is being written.
#[tokio::test]
async fn a_reader_sees_a_direct_write_that_it_has_read_beside() {
    const BYTES: usize = 128 << 10;
    let root = tempfile::tempdir().unwrap();
    let file = RealDisk.open(&root.path().join("f"), Open::New).unwrap();
    file.write_synced(0, vec![vec![0; 32 * BYTES].into()]).await.unwrap();
    for block in 0..32 {
        let at = (block * BYTES) as u64;
        let bytes = Bytes::from(vec![block as u8 + 1; BYTES]);
        let write = file.write_direct(at, vec![bytes.clone()]);
        let (written, read) = tokio::join!(write, file.read_at(at, BYTES));
        written.and(read).unwrap();
        assert!(file.read_at(at, BYTES).await.unwrap() == bytes, "block {block}");
    }
}

#[tokio::test]
async fn the_simulated_disk_keeps_the_contract() {
    every_disk(&SimulatedDisk::new(), Path::new("/root")).await;
}
