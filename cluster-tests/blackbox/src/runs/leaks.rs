//! Whether what the nodes take stays the same over a run.

/// The highest peak of the second half that counts as flat, in hundredths of the first half's.
const FLAT_PERCENT: u64 = 125;

/// Whether no node takes clearly more in the second half than in the first. `peaks` has the most
/// that each node took in every period; the first `warm_up` ones do not count.
pub fn is_flat(peaks: &[[u64; 3]], warm_up: usize) -> bool {
    let settled = peaks.get(warm_up..).unwrap_or_default();
    let (first, second) = settled.split_at(settled.len() / 2);
    let most = |half: &[[u64; 3]], node: usize| half.iter().map(|peak| peak[node]).max();
    (0..3).all(|node| match (most(first, node), most(second, node)) {
        (Some(first), Some(second)) => second * 100 <= first * FLAT_PERCENT,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flat(peaks: &[u64]) -> bool {
        let peaks: Vec<[u64; 3]> = peaks.iter().map(|peak| [50, *peak, 50]).collect();
        is_flat(&peaks, 4)
    }

    #[test]
    fn flat_is_no_more_at_the_end_than_at_the_beginning() {
        assert!(flat(&[1, 2, 3, 4, 100, 110, 124, 100]));
        assert!(flat(&[900, 2, 3, 4, 100, 110, 124, 60]), "what comes first does not count");
        assert!(!flat(&[1, 2, 3, 4, 100, 110, 120, 140]));
        assert!(!flat(&[1, 2, 3, 4]));
    }
}
