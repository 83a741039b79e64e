//! [`samples!`]: a list of samples that has every variant of an enum. The tests of other crates
//! include this module too.

/// Collects the samples of `Pattern => samples` arms, which must cover the enum as a `match` does.
/// Each arm needs at least one sample, and all of them must match its pattern.
///
/// A golden file never changes. The arm of a variant that is newer than its list therefore goes
/// after `unreleased:`. Its samples are checked against the pattern but not returned, and the next
/// release freezes them.
macro_rules! samples {
    (@arm $pattern:pat => $samples:expr) => {{
        let arm = Vec::from_iter($samples);
        let is_valid = !arm.is_empty() && arm.iter().all(|sample| matches!(sample, $pattern));
        assert!(is_valid, "the samples of `{}` are missing or wrong", stringify!($pattern));
        arm
    }};
    (
        $($pattern:pat => $samples:expr),+ $(,)?
        $(; unreleased: $($later:pat => $later_samples:expr),+ $(,)?)?
    ) => {{
        let mut all = Vec::new();
        $(all.append(&mut samples!(@arm $pattern => $samples));)+
        $($(samples!(@arm $later => $later_samples);)+)?
        for sample in &all {
            match sample {
                $($pattern => {})+
                $($($later => {})+)?
            }
        }
        all
    }};
}

/// Like [`samples!`] for an enum without fields, whose variants are their own samples.
macro_rules! variants {
    ($($variant:path),+ $(,)? $(; unreleased: $($later:path),+ $(,)?)?) => {
        samples!($($variant => [$variant]),+ $(; unreleased: $($later => [$later]),+)?)
    };
}

pub(crate) use {samples, variants};
