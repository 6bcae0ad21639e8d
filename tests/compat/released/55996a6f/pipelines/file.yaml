name: file
delivery: ordered_at_least_once
source: {file: in.ndjson, format: records}
destinations: [{counter: totals, concurrency: 1}]
