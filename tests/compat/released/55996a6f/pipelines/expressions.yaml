# Every variable and function. Each destination gets a list of results, all of which must be true.
name: expressions
source: {file: "-", format: lines}
secrets: {pepper: secret.txt}
destinations:
  - name: variables
    file: "-"
    value: |
      [
        value.n == 7 && value['n'] == 7 && size(raw) > 0 && key == 'k' && headers.source == 'web',
        topic == 'orders' && partition == 2 && offset == 40 && time == timestamp('2026-03-04T05:06:07.089Z'),
      ]
  - name: felix
    file: "-"
    value: |
      [
        hmac_sha256('pepper', 'a') == 'b05edb7112ad1a57afc9058650b1d34f4514f2e7b10c52647d027cadaf868031',
        sha256('a') == 'ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb',
        sha512('a').startsWith('1f40fc92da241694750979ee6cf582f2'),
        mask('abcd') == '****' && mask('abcd', 1) == '***d',
        regex_replace('a1b22', '([0-9]+)', '<$1>') == 'a<1>b<22>',
        to_base64('abc') == 'YWJj' && from_base64('YWJj') == b'abc',
        to_json([1, 'a']) == '[1,"a"]' && from_json('[1]') == [1],
        now() > timestamp('2020-01-01T00:00:00Z'),
        unix_ms(time) == 1772600767089 && from_unix_ms(1772600767089) == time,
        parse_time('2026-03-04 05:06', '%Y-%m-%d %H:%M') == timestamp('2026-03-04T05:06:00Z'),
        format_time(time, '%F %H') == '2026-03-04 05' && format_time(time, '%H', 'Asia/Tokyo') == '14',
        sum([1, 2]) == 3 && sum([1, 0.5]) == 1.5 && coalesce([null, 2]) == 2,
        cache('users', key).tier == 'gold' && cache('users', 'absent') == null,
        counter('visits', key) == 3 && counter('visits', 'absent') == 0,
      ]
  - name: operators
    file: "-"
    value: |
      [
        (7 + 2 - 1) * 3 / 5 % 3 == 1 && -value.n < 0 && 1 <= 1 && 2 >= 1 && 1 != 2,
        (!false || false) && (true ? 1 : 2) == 1 && 2 in [1, 2] && {'a': 1}['a'] == 1,
      ]
  - name: macros
    file: "-"
    value: |
      [
        has(value.n) && [1, 2].all(x, x > 0) && [1, 2].exists(x, x > 1) && [1, 2].exists_one(x, x == 1),
        [1, 2].map(x, x * 2) == [2, 4] && [1, 2].map(x, x > 1, x * 2) == [4] && [1, 2].filter(x, x > 1) == [2],
      ]
  - name: types
    file: "-"
    value: |
      [
        int('1') == 1 && uint(1) == 1u && double(1) == 1.0 && bool('true') && string(1) == '1',
        bytes('a') == b'a' && dyn(1) == 1 && duration('90s') == duration('1m30s'),
        [type(1), type(1u), type(1.0), type(true), type(''), type(b'')] == [int, uint, double, bool, string, bytes],
        [type([]), type({}), type(int), type(null)] == [list, map, type, null_type],
        type(optional.none()) == optional_type && type(time) == google.protobuf.Timestamp,
      ]
  - name: times
    file: "-"
    value: |
      [
        [time.getFullYear(), time.getMonth(), time.getDate(), time.getDayOfMonth()] == [2026, 2, 4, 3],
        [time.getDayOfYear(), time.getDayOfWeek(), time.getHours(), time.getMinutes()] == [62, 3, 5, 6],
        [time.getSeconds(), time.getMilliseconds()] == [7, 89],
      ]
  - name: optionals
    file: "-"
    value: |
      [
        value.?absent.orValue(0) == 0 && value[?'n'].hasValue() && optional.of(1).value() == 1,
        optional.none().or(optional.of(2)).value() == 2 && !optional.ofNonZeroValue(0).hasValue(),
        optional.of(1).optMap(x, x + 1).value() == 2 && optional.of(1).optFlatMap(x, optional.of(x)).value() == 1,
      ]
  - name: strings
    file: "-"
    value: |
      [
        'abc'.size() == 3 && 'abc'.contains('b') && 'abc'.startsWith('a') && 'abc'.endsWith('c'),
        'abc'.matches('^a.c$') && 'abc'.charAt(1) == 'b' && 'abc'.reverse() == 'cba',
        'abab'.indexOf('b') == 1 && 'abab'.indexOf('b', 2) == 3 && 'abab'.lastIndexOf('a') == 2,
        'aB'.lowerAscii() == 'ab' && 'aB'.upperAscii() == 'AB' && ' a '.trim() == 'a',
        'aa'.replace('a', 'b') == 'bb' && 'aa'.replace('a', 'b', 1) == 'ba',
        'a,b'.split(',') == ['a', 'b'] && ['a', 'b'].join('-') == 'a-b' && ['a', 'b'].join() == 'ab',
        'abc'.substring(1) == 'bc' && 'abc'.substring(1, 2) == 'b',
        '%s %d'.format(['a', 1]) == 'a 1' && strings.quote('a') == '"a"',
      ]
  - name: lists
    file: "-"
    value: |
      [
        [1, 1, 2].distinct() == [1, 2] && [[1], [2]].flatten() == [1, 2] && [1, 2, 3].slice(1, 2) == [2],
        [2, 1].sort() == [1, 2] && [1, 2].sortBy(x, -x) == [2, 1] && [1, 2].reverse() == [2, 1],
        lists.range(2) == [0, 1],
      ]
  - name: math
    file: "-"
    value: |
      [
        math.greatest(1, 2) == 2 && math.least(1, 2) == 1 && math.abs(-1) == 1 && math.sign(-5) == -1,
        [math.ceil(1.2), math.floor(1.8), math.round(1.5), math.trunc(1.8), math.sqrt(4.0)] == [2.0, 1.0, 2.0, 1.0, 2.0],
        math.isFinite(1.0) && !math.isInf(1.0) && !math.isNaN(1.0),
        [math.bitAnd(6, 3), math.bitOr(6, 3), math.bitXor(6, 3), math.bitNot(0)] == [2, 7, 5, -1],
        math.bitShiftLeft(1, 2) == 4 && math.bitShiftRight(4, 2) == 1,
      ]
tests:
  - name: every expression is true
    input:
      topic: orders
      partition: 2
      offset: 40
      timestamp_ms: 1772600767089
      key: k
      headers: [[source, web]]
      json: {"n": 7}
    caches: {users: {k: {tier: gold}}, visits: {k: 3}}
    expect:
      variables: {json: [true, true]}
      felix: {json: [true, true, true, true, true, true, true, true, true, true, true, true, true, true]}
      operators: {json: [true, true]}
      macros: {json: [true, true]}
      types: {json: [true, true, true, true, true]}
      times: {json: [true, true, true]}
      optionals: {json: [true, true, true]}
      strings: {json: [true, true, true, true, true, true, true, true]}
      lists: {json: [true, true, true]}
      math: {json: [true, true, true, true, true]}
