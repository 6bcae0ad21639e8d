apiVersion: v2
name: felix
description: A replicated log for streams, caches, counters and consumer groups
type: application
# deploy/package sets both from Cargo.toml.
version: 0.1.0
appVersion: 0.1.0
