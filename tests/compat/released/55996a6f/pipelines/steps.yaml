# Every step of a destination, and every part of a test.
name: steps
source: {stream: orders}
destinations:
  - name: edited
    file: "-"
    filter: value.total > 10
    set: {user.tier: "'gold'", /user/seen: "true"}
    remove: [card, /user/email]
    key: value.id
    headers: {origin: topic, trace: "null"}
    timestamp: value.at
    tombstones: drop
  - name: selected
    file: "-"
    select: {id: value.id, total: value.total}
    timestamp: time + duration('1s')
tests:
  - name: the steps change a record
    input:
      timestamp_ms: 1000
      headers: [[trace, abc], [kept, null]]
      json: {id: 7, total: 25, at: 5000, card: "4111", user: {email: ada@example.com}}
    expect:
      edited:
        key: "7"
        timestamp_ms: 5000
        headers: [[kept, null], [origin, orders]]
        json: {id: 7, total: 25, at: 5000, user: {tier: gold, seen: true}}
      selected: {value: '{"id":7,"total":25}', timestamp_ms: 2000}
  - name: a filter leaves a record out
    input: {timestamp_ms: 0, value: '{"id":8,"total":1}'}
    expect: {selected: {json: {id: 8, total: 1}}}
  - name: a tombstone passes unless it is dropped
    input: {timestamp_ms: 0, key: {base64: /w==}}
    expect: {selected: {key: {base64: /w==}}}
  - name: a value that is not JSON fails
    input: {timestamp_ms: 0, value: plain text}
    fails: {edited: invalid_json, selected: invalid_json}
