//! Measures the delivery of one stream to many readers.

use crate::arguments::Arguments;
use crate::readers::figures::{FanOut, RATE, ReaderResults};
use crate::readers::fixture::{Fixture, Plan};
use anyhow::Result;
use std::collections::BTreeSet;

pub(super) async fn measure(args: &Arguments, plan: Plan<'_>, results: &mut ReaderResults) -> Result<()> {
    let mut fixture = Fixture::start(plan, &args.dir).await?;
    let baseline = fixture.measure(RATE, args.reader_duration).await?;
    for &count in BTreeSet::from_iter(&args.readers.fan_out_readers) {
        fixture.grow(count, args.reader_duration / 16).await?;
        let window = fixture.measure(RATE, args.reader_duration).await?;
        results.fan_out.push(FanOut::new(fixture.population(), window, baseline));
    }
    fixture.finish().await
}
