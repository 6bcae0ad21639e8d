//! Records metrics and renders them for Prometheus.

use metrics::{
    Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder, SharedString, Unit,
};
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};

const METADATA: Metadata<'static> = Metadata::new("felix", Level::INFO, None);

/// Bucket bounds of latencies, in seconds.
const LATENCY_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_2, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0,
];

/// One server's metrics. Each `Export` has its own recorder, so that several servers can run in one process.
pub struct Export {
    recorder: PrometheusRecorder,
    handle: PrometheusHandle,
}

impl std::fmt::Debug for Export {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Export").finish_non_exhaustive()
    }
}

impl Export {
    /// Creates a recorder, and registers the help text of every metric in `catalogue`. An entry holds a kind
    /// (`counter`, `gauge`, `histogram`), a name and a help text.
    #[must_use]
    pub fn new(catalogue: &[(&str, &'static str, &'static str)]) -> Self {
        // The only error is an empty bucket list.
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), LATENCY_BUCKETS)
            .unwrap_or_else(|_| PrometheusBuilder::new());
        let recorder = builder.build_recorder();
        let export = Self {
            handle: recorder.handle(),
            recorder,
        };
        for (kind, name, help) in catalogue {
            export.describe(kind, name, help);
        }
        export
    }

    /// Registers the help text of one more metric.
    pub fn describe(&self, kind: &str, name: &'static str, help: &'static str) {
        let recorder = &self.recorder;
        let name = name.into();
        let help = SharedString::const_str(help);
        match kind {
            "counter" => recorder.describe_counter(name, None, help),
            "gauge" => recorder.describe_gauge(name, None, help),
            _ => recorder.describe_histogram(name, Some(Unit::Seconds), help),
        }
    }

    /// The counter with this name and these labels. Label values must come from a small fixed set.
    pub fn counter_with(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Counter {
        self.recorder
            .register_counter(&key(name, labels), &METADATA)
    }

    /// The gauge with this name and these labels. Label values must come from a small fixed set.
    pub fn gauge_with(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        self.recorder.register_gauge(&key(name, labels), &METADATA)
    }

    /// The counter with this name, set to zero. An untouched counter would not be exported, and alerts need
    /// the zero.
    pub fn counter(&self, name: &'static str) -> Counter {
        let key = Key::from_static_name(name);
        let counter = self.recorder.register_counter(&key, &METADATA);
        counter.increment(0);
        counter
    }

    /// The gauge of this name.
    pub fn gauge(&self, name: &'static str) -> Gauge {
        let key = Key::from_static_name(name);
        self.recorder.register_gauge(&key, &METADATA)
    }

    /// The histogram of this name.
    pub fn histogram(&self, name: &'static str) -> Histogram {
        let key = Key::from_static_name(name);
        self.recorder.register_histogram(&key, &METADATA)
    }

    /// Renders all metrics in the Prometheus text format.
    #[must_use]
    pub fn render(&self) -> String {
        self.handle.render()
    }

    /// Moves samples out of the histograms' buffers; called once a second so that memory stays bounded.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }
}

/// Declares a program's `CATALOGUE` and its `Metrics` struct, from one entry for each metric.
///
/// `@listed` adds entries that the program renders itself, and `@field` a field with a default value.
#[macro_export]
macro_rules! metrics {
    (@type "counter") => { ::metrics::Counter };
    (@type "gauge") => { ::metrics::Gauge };
    (@type "histogram") => { ::metrics::Histogram };
    (@new "counter") => { $crate::Export::counter };
    (@new "gauge") => { $crate::Export::gauge };
    (@new "histogram") => { $crate::Export::histogram };
    (
        $($field:ident = $kind:tt $name:literal $help:literal;)*
        $(@listed $($listed:expr),+;)?
        $(@field $own:ident: $own_type:ty;)?
    ) => {
        /// The kind, name and help of every metric. `docs/reference/configuration.md` is compared with it.
        pub const CATALOGUE: &[(&str, &str, &str)] = &[$(($kind, $name, $help),)* $($($listed),+)?];

        /// The handles of one server's metrics.
        #[derive(Debug)]
        pub(crate) struct Metrics {
            pub(crate) export: $crate::Export,
            $(pub(crate) $field: $crate::metrics!(@type $kind),)*
            $($own: $own_type,)?
        }

        impl Metrics {
            pub(crate) fn new() -> Self {
                let export = $crate::Export::new(CATALOGUE);
                Self {
                    $($field: $crate::metrics!(@new $kind)(&export, $name),)*
                    $($own: Default::default(),)?
                    export,
                }
            }
        }
    };
}

fn key(name: &'static str, labels: &[(&'static str, &str)]) -> Key {
    let label = |(name, value): &(&'static str, &str)| Label::new(*name, (*value).to_owned());
    Key::from_parts(name, labels.iter().map(label).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_shown_before_it_counted_anything() {
        let export = Export::new(&[("counter", "felix_x_total", "Things.")]);
        let counter = export.counter("felix_x_total");
        assert!(export.render().contains("felix_x_total 0"));
        counter.increment(2);
        assert!(export.render().contains("felix_x_total 2"));
    }
}
