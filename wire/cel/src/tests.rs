//! Tests for the results, costs and errors of expressions. The expected behavior is what Kubernetes documents for CEL.

use kactor_json::{Value as Json, json};
use proptest::prelude::*;

use crate::limits::{ESTIMATED_COST_MAX, OBJECT_COST_MAX};
use crate::*;

fn schema() -> Json {
    json!({"type": "object", "properties": {
        "replicas": {"type": "integer"},
        "minReplicas": {"type": "integer"},
        "maxReplicas": {"type": "integer"},
        "name": {"type": "string", "maxLength": 10},
        "absent": {"type": "string"},
        "tags": {"type": "array", "maxItems": 5, "x-kubernetes-list-type": "set",
            "items": {"type": "string", "maxLength": 5}},
        "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "items": {"type": "object", "properties": {
                "name": {"type": "string"}, "port": {"type": "integer"}}}},
        "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        "limit": {"x-kubernetes-int-or-string": true},
        "created": {"type": "string", "format": "date-time"},
        "ttl": {"type": "string", "format": "duration"},
        "data": {"type": "string", "format": "byte"},
        "namespace": {"type": "string"},
        "foo-bar": {"type": "integer"},
        "ratio": {"type": "number"},
        "note": {"type": "string", "nullable": true}
    }})
}

fn object() -> Json {
    json!({
        "replicas": 3, "minReplicas": 1, "maxReplicas": 5, "name": "web", "tags": ["a", "b"],
        "ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}],
        "labels": {"app": "web", "tier": "front"}, "limit": "10%", "created": "2026-01-02T03:04:05Z",
        "ttl": "1h30m", "data": "aGk=", "namespace": "prod", "foo-bar": 7, "ratio": 1, "note": null
    })
}

fn self_type() -> Type {
    Type::from_schema(&schema(), "self").expect("the schema has a type")
}

fn compile(source: &str) -> Result<Program, CompileError> {
    let declaration = CelEnv::new().variable("self", self_type()).variable("oldSelf", self_type());
    Program::compile(source, &declaration)
}

/// Evaluates the program, and returns its result (if it is a bool) and its cost.
fn run(program: &Program, cost_max: u64) -> (Result<Option<bool>, EvaluateError>, u64) {
    let (object, ty) = (object(), self_type());
    let bindings = Bindings::new().bind("self", &object, &ty).bind("oldSelf", &object, &ty);
    let mut budget = CostBudget::new(cost_max);
    let result = program.evaluate(&bindings, &mut budget).map(|it| it.as_bool());
    (result, budget.spent())
}

#[track_caller]
fn assert_all_true(sources: &[&str]) {
    for source in sources {
        let program = compile(source).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(run(&program, OBJECT_COST_MAX).0, Ok(Some(true)), "{source}");
    }
}

#[test]
fn reads_objects_by_schema() {
    assert_all_true(&[
        "self.minReplicas <= self.replicas && self.replicas <= self.maxReplicas",
        "has(self.name) && !has(self.absent)",
        "self.tags == ['b', 'a']",
        "self.tags + ['b', 'c'] == ['a', 'b', 'c']",
        "self.labels.app == 'web' && 'tier' in self.labels && !('zone' in self.labels)",
        "type(self.limit) == int ? self.limit < 5 : double(self.limit.replace('%', '')) < 20.0",
        "self.created + self.ttl < timestamp('2026-01-02T05:00:00Z')",
        "self.created.getFullYear() == 2026 && self.created.getMonth() == 0",
        "timestamp('2026-01-01T12:00:00Z').getHours('Europe/Berlin') == 13",
        "timestamp('2026-07-01T12:00:00Z').getHours('Europe/Berlin') == 14",
        "timestamp('9999-12-31T12:00:00Z').getHours('Asia/Tokyo') == 21",
        "self.created.getHours('+01:00') == 4 && self.ttl.getMinutes() == 90",
        "self.ttl == duration('90m') && string(self.ttl) == '5400s'",
        "self.data == b'hi'",
        "has(self.namespace) && self.namespace == 'prod'",
        "self.__namespace__ == 'prod' && self.foo__dash__bar == 7",
        "self.ratio == 1.0",
        "!has(self.note) && !self.?note.hasValue()",
        "self == oldSelf",
    ]);
}

#[test]
fn evaluates_comprehensions() {
    assert_all_true(&[
        "self.ports.all(p, p.port > 0)",
        "self.ports.exists(p, p.name == 'https' && p.port == 443)",
        "self.ports.exists_one(p, p.port == 80)",
        "self.ports.map(p, p.name) == ['http', 'https']",
        "self.ports.map(p, p.port > 100, p.name) == ['https']",
        "self.ports.filter(p, p.port < 100).size() == 1",
        "self.ports.sortBy(p, -p.port)[0].name == 'https'",
        "self.labels.all(key, self.labels[key] != '')",
        "self.labels.all(key, value, key != value)",
        "self.labels.transformMap(key, value, value.size()) == {'app': 3, 'tier': 5}",
        "self.labels.transformMapEntry(key, value, {value: key}) == {'web': 'app', 'front': 'tier'}",
        "self.tags.transformList(index, tag, string(index) + tag) == ['0a', '1b']",
        "cel.bind(twice, self.replicas * 2, twice + twice) == 12",
        "[1, 2].map(x, [x].map(x, x + 1)[0]) == [2, 3]",
    ]);
}

#[test]
fn short_circuit_suppresses_errors_of_other_terms() {
    assert_all_true(&[
        "true || 1 / 0 == 1",
        "1 / 0 == 1 || true",
        "!(1 / 0 == 1 && false)",
        "[0, 1].exists(x, 10 / x > 5)",
        "![0, 20].all(x, 10 / x > 5)",
        "false ? 1 / 0 == 1 : true",
    ]);
}

#[test]
fn validates_named_formats() {
    assert_all_true(&[
        "!format.dns1123SubdomainPrefix().validate('a.b--').hasValue()",
        "format.dns1123SubdomainPrefix().validate('a.').hasValue()",
        &format!("!format.qualifiedName().validate('a/{}').hasValue()", "b".repeat(63)),
        &format!("format.qualifiedName().validate('a/{}').hasValue()", "b".repeat(64)),
        &format!("format.qualifiedName().validate('{}/b').hasValue()", "a".repeat(254)),
    ]);
}

#[test]
fn evaluates_optionals() {
    assert_all_true(&[
        "optional.of(1).orValue(1 / 0) == 1",
        "optional.of(1).or(optional.of(1 / 0)).value() == 1",
        "self.?absent.orValue('x') == 'x'",
        "!self.labels[?'zone'].hasValue()",
        "self.?labels.zone.orValue('none') == 'none'",
        "optional.of(1).optMap(x, x + 1).value() == 2",
        "optional.of(1).optFlatMap(x, optional.none()) == optional.none()",
        "optional.none().or(optional.of('a')).value() == 'a'",
        "[1, ?optional.none(), 2].size() == 2",
        "{?'a': optional.of(1)}.a == 1",
        "!optional.ofNonZeroValue('').hasValue()",
        "[1, 2].first().value() == 1 && [1, 2].last() == optional.of(2)",
    ]);
}

#[test]
fn evaluates_operators_and_conversions() {
    assert_all_true(&[
        "7 / 2 == 3 && -7 % 3 == -1 && 0x10 == 16 && 2 + 3 * 4 == 14 && 10 - 2 - 3 == 5",
        "1 < 1.5 && 2u > 1 && dyn(1) == 1.0 && -9223372036854775808 < 0",
        "'a' < 'b' && b'a' < b'b' && false < true",
        "'résumé'.size() == 6 && size([1, 2]) == 2 && size({'a': 1}) == 1",
        r"r'\d' == '\\d' && '\u00e9' == 'é' && '''a'b''' == 'a\'b' && b'\xff'.size() == 1",
        "int('42') == 42 && int(4.9) == 4 && uint(3) == 3u && double('1.5') == 1.5 && bool('true')",
        "string(1.0) == '1' && string(1500000.0) == '1.5e+06' && string(b'hi') == 'hi'",
        "type('a') == string && type([]) == list && type(type(1)) == type",
        "timestamp('2026-01-02T00:00:00Z') - timestamp('2026-01-01T00:00:00Z') == duration('24h')",
        "{1: 'a'}[dyn(1.0)] == 'a' && [[1], [2]] == [[1], [2]] && {'a': 1} != {'a': 2}",
    ]);
}

#[test]
fn evaluates_string_functions() {
    assert_all_true(&[
        "'hello'.charAt(4) == 'o' && 'hello'.charAt(5) == ''",
        "'a-b-c'.split('-') == ['a', 'b', 'c'] && 'a-b-c'.split('-', 2) == ['a', 'b-c']",
        "'abc'.split('') == ['a', 'b', 'c'] && 'abc'.split('', 2) == ['a', 'bc'] && 'a'.split('a', 0) == []",
        "'abab'.indexOf('ab') == 0 && 'abab'.indexOf('ab', 1) == 2 && 'abab'.indexOf('x') == -1",
        "'abab'.lastIndexOf('ab') == 2 && 'abab'.lastIndexOf('ab', 1) == 0",
        "'tacocat'.substring(4) == 'cat' && 'tacocat'.substring(0, 4) == 'taco'",
        "' x '.trim() == 'x' && 'TacoCat'.lowerAscii() == 'tacocat' && 'é'.upperAscii() == 'é'",
        "'aXa'.replace('a', 'b') == 'bXb' && 'aXa'.replace('a', 'b', 1) == 'bXa'",
        "['a', 'b'].join('/') == 'a/b' && ['a', 'b'].join() == 'ab'",
        "'%s|%d|%.2f|%x|%s'.format([dyn('a'), 3, 1.5, 255, ['b', 'c']]) == 'a|3|1.50|ff|[\"b\", \"c\"]'",
        "'abc1'.matches('^[a-z]+[0-9]$') && !'ab'.matches('^a$')",
        "'abc 123'.find('[0-9]+') == '123' && '1 2 3'.findAll('[0-9]', 2) == ['1', '2']",
        "'a1'.find(self.name) == ''",
    ]);
}

#[test]
fn evaluates_list_and_set_functions() {
    assert_all_true(&[
        "[1, 2, 2].isSorted() && ![2.0, 1.0].isSorted() && [].isSorted()",
        "[3, 1].sum() == 4 && [duration('1m'), duration('1s')].sum() == duration('61s')",
        "[3, 1].min() == 1 && [3, 1].max() == 3",
        "['a', 'b', 'a'].indexOf('a') == 0 && ['a', 'b', 'a'].lastIndexOf('a') == 2",
        "[3, 1, 2].sort() == [1, 2, 3] && [1, 2].reverse() == [2, 1] && [1, 1, 2].distinct() == [1, 2]",
        "[[1], [2, 3]].flatten() == [1, 2, 3] && [1, 2, 3].slice(1, 3) == [2, 3]",
        "lists.range(3) == [0, 1, 2] && lists.range(-1) == []",
        "sets.contains([1, 2], [2]) && sets.equivalent([1, 2, 2], [2, 1]) && !sets.intersects([1], [2])",
    ]);
}

#[test]
fn evaluates_url_and_ip_functions() {
    assert_all_true(&[
        "isURL('/absolute') && !isURL('../relative') && !isURL('https://a:b:c/')",
        "url('https://user@example.com:80/').getHost() == 'example.com:80'",
        "url('https://[::1]:80/').getHostname() == '::1' && url('https://[::1]:80/').getPort() == '80'",
        "url('/path').getScheme() == '' && url('https://example.com').getEscapedPath() == ''",
        "url('https://example.com/with spaces/').getEscapedPath() == '/with%20spaces/'",
        "url('https://example.com/?k=a&k=b+c#d').getQuery() == {'k': ['a', 'b c']}",
        "ip('127.0.0.1').family() == 4 && ip('::1').isLoopback() && ip('192.168.0.1').isGlobalUnicast()",
        "!isIP('127.0.0.256') && !isIP('127.0.0.01') && !isIP('::ffff:1.2.3.4') && !isIP('fe80::1%eth0')",
        "ip.isCanonical('2001:db8::abcd') && !ip.isCanonical('2001:DB8::ABCD')",
        "ip('224.0.0.1').isLinkLocalMulticast() && ip('fe80::1').isLinkLocalUnicast()",
        "cidr('192.168.0.0/16').containsCIDR('192.168.10.0/24') && !isCIDR('192.168.0.0/33')",
        "cidr('192.168.0.0/24').containsIP(ip('192.168.0.1')) && !cidr('10.0.0.0/8').containsIP('::1')",
        "cidr('192.168.0.1/24').masked() == cidr('192.168.0.0/24') && cidr('::/0').prefixLength() == 0",
        "string(cidr('10.0.0.0/8')) == '10.0.0.0/8' && string(cidr('::1/128').ip()) == '::1'",
    ]);
}

#[test]
fn evaluates_quantity_semver_and_format_functions() {
    assert_all_true(&[
        "quantity('50M').isLessThan(quantity('50Mi')) && quantity('200M').compareTo(quantity('0.2G')) == 0",
        "quantity('50k').add(20).sub(quantity('100k')).sub(-50000) == quantity('20')",
        "isQuantity('1.3Gi') && !isQuantity('200K') && quantity('50k').asInteger() == 50000",
        "quantity('1500m').asApproximateFloat() == 1.5 && !quantity('1500m').isInteger()",
        "sign(quantity('-1')) == -1",
        "semver('1.2.3').isLessThan(semver('2.0.0')) && semver('1.0.0-alpha').isLessThan(semver('1.0.0'))",
        "semver('v1.0', true).compareTo(semver('1.0.0+build')) == 0 && semver('1.2.3').minor() == 2",
        "!isSemver('v1.0') && isSemver('v01.01', true) && !isSemver('1.0.0-')",
        "format.dns1123Label().validate('my-name') == optional.none()",
        "format.named('uuid').value().validate('x').value() == ['does not match the UUID format']",
        "!format.named('color').hasValue()",
    ]);
}

#[test]
fn evaluation_errors_match_cel_go() {
    for (source, message) in [
        ("self.absent == 'x'", "no such key: absent"),
        ("self.created.getHours('Europe/Nowhere') == 1", "unknown time zone Europe/Nowhere"),
        ("self.labels['zone'] == 'x'", "no such key: zone"),
        ("1 / 0 == 1", "division by zero"),
        ("[1][3] == 1", "index '3' out of range in list size '1'"),
        ("[1][-1] == 1", "index '-1' out of range in list size '1'"),
        ("9223372036854775807 + 1 > 0", "integer overflow"),
        ("duration('2562047h') + duration('1h') > duration('0')", "duration overflow"),
        ("optional.none().value() == 1", "optional.none() dereference"),
        ("int('x') == 1", "type conversion error from 'string' to 'int'"),
        ("[].min() == 1", "min called on empty list"),
        ("'abc'.charAt(7) == 'x'", "index out of range: 7"),
        ("self.limit + 1 == 2", "no such overload"),
        ("dyn('a') || false", "no such overload"),
        ("{'a': 1, 'a': 2}.size() == 1", "Failed with repeated key"),
        (
            "cidr('10.0.0.0/8').containsIP('::ffff:1.2.3.4')",
            "IPv4-mapped IPv6 address \"::ffff:1.2.3.4\" is not allowed",
        ),
    ] {
        let program = compile(source).unwrap_or_else(|error| panic!("{error}"));
        let failed = Err(EvaluateError::Failed(message.to_owned()));
        assert_eq!(run(&program, OBJECT_COST_MAX).0, failed, "{source}");
    }
}

#[test]
fn compile_errors_have_message_and_position() {
    for (source, position, message) in [
        ("self.replica > 1", (1, 5), "undefined field 'replica'"),
        ("true &&\nself.oops", (2, 5), "undefined field 'oops'"),
        ("self.__labels__ == 'x'", (1, 5), "undefined field '__labels__'"),
        (
            "self.replicas == 'x'",
            (1, 15),
            "found no matching overload for '_==_' applied to '(int, string)'",
        ),
        (
            "self.name.size(1) > 0",
            (1, 15),
            "found no matching overload for 'size' applied to 'string.(int)'",
        ),
        ("foo > 1", (1, 1), "undeclared reference to 'foo' (in container '')"),
        ("foo(1)", (1, 4), "undeclared reference to 'foo' (in container '')"),
        ("Foo{a: 1}", (1, 4), "undeclared reference to 'Foo' (in container '')"),
        ("self.replicas.x", (1, 14), "type 'int' does not support field selection"),
        ("[1, 'a']", (1, 5), "expected type 'int' but found 'string'"),
        ("self.replicas && true", (1, 5), "expected type 'bool' but found 'int'"),
        (
            "self.replicas.all(x, true)",
            (1, 5),
            "expression of type 'int' cannot be range of a comprehension (must be list, map, or dynamic)",
        ),
        ("[1].all(self.x, true)", (1, 13), "argument must be a simple name"),
        ("{'a': 1}.all(x, x, true)", (1, 17), "duplicate variable name: x"),
        ("has(self)", (1, 5), "invalid argument to has() macro"),
        ("self.name.matches('(')", (1, 19), "invalid matches argument"),
        ("duration('soon') > self.ttl", (1, 10), "invalid duration argument"),
        ("namespace == 1", (1, 1), "reserved identifier: namespace"),
        ("1 +", (1, 4), "Syntax error: mismatched input '<EOF>' expecting IDENTIFIER"),
        ("self.replicas @ 2", (1, 15), "Syntax error: token recognition error at: '@'"),
        ("'abc", (1, 1), "Syntax error: token recognition error at: ''abc'"),
    ] {
        let issues = compile(source).map(|_| ()).expect_err(source).issues;
        let (line, column) = position;
        assert_eq!(
            issues,
            [CompileIssue { line, column, message: message.to_owned() }],
            "{source}"
        );
    }
    let printed = compile("true &&\nself.oops").map(|_| ()).expect_err("no such field").to_string();
    assert_eq!(printed, "ERROR: <input>:2:5: undefined field 'oops'\n | self.oops\n | ....^");
}

#[test]
fn infers_result_types() {
    for (source, ty) in [
        ("self.replicas > 1", Type::Bool),
        ("'at most ' + string(self.maxReplicas)", Type::String),
        ("self.tags.map(it, it.size())", Type::List(Box::new(Type::Int))),
        ("self.limit", Type::Dyn),
    ] {
        assert_eq!(compile(source).expect(source).result_type(), &ty, "{source}");
    }
}

#[test]
fn estimates_and_charges_costs() {
    for (source, estimated, spent) in [
        ("self.replicas > 1", 3, 3),
        ("has(self.name)", 1, 1),
        ("self.tags.all(tag, tag == 'a')", 28, 13),
        ("self.name.contains('b')", 6, 3),
        ("[1, 2, 3, 4, 5].sum() > 0", 16, 16),
    ] {
        let program = compile(source).expect(source);
        assert_eq!(
            (program.estimated_cost(), run(&program, OBJECT_COST_MAX).1),
            (estimated, spent),
            "{source}"
        );
    }
    let unbounded = "self.ports.all(a, self.ports.all(b, a.name == b.name || a.port != b.port))";
    assert!(compile(unbounded).expect(unbounded).estimated_cost() > ESTIMATED_COST_MAX);
    let message = "'at most ' + string(self.maxReplicas)";
    assert!(compile(message).expect(message).estimated_cost() < 100);
}

#[test]
fn estimates_match_kubernetes() {
    let text = || Box::new(Type::String);
    let fields = [
        ("text", Type::String.at_most(1000)),
        ("map", Type::Map(text()).at_most(10)),
        ("list", Type::List(text()).at_most(10)),
        ("times", Type::List(Box::new(Type::Duration)).at_most(10)),
    ];
    let fields = fields.map(|(name, it)| (name.to_owned(), it)).into();
    let declaration = CelEnv::new().variable("self", Type::Object { name: "self".into(), fields });
    for (source, expected) in [
        ("isURL(self.text)", 3),
        ("matches(self.text, '^a+$')", 3),
        ("self.text.matches('^a+$')", 103),
        ("self.map.all(k, k.matches('^a+$'))", 53),
        ("self.map.filter(k, true).all(k, k.matches('^a+$'))", 194),
        ("self.text.split('/', 2).all(it, it.matches('^a+$'))", 213),
        ("self.text.split('/')[0].matches('^a+$')", 204),
        ("self.list.slice(1, 3).size() > 0", 17),
        ("self.times.isSorted()", 12),
        ("cidr('10.0.0.0/8').containsIP(self.text)", 107),
    ] {
        let program = Program::compile(source, &declaration).expect(source);
        assert_eq!(program.estimated_cost(), expected, "{source}");
    }
}

#[test]
fn nonstandard_expressions_are_reported_but_compile() {
    for (source, reported) in [
        ("'%s %d %.2f %%'.format([self.name, 1, 1.5]) != ''", ""),
        ("'%s'.format([[1, 'a']]) != '' && [,].size() == 0", ""),
        ("'%d'.format(['a']) == ''", "decimal clause can only be used on integers"),
        ("'%d %d'.format([1]) == ''", "index 1 out of range"),
        ("'%d'.format([1, 2]) == ''", "too many arguments"),
        ("'%z'.format([1]) == ''", "unrecognized formatting clause"),
        ("cel.bind(a, 1, a) == 1", "undeclared reference"),
        ("jsonpatch.escapeKey('a') == 'a'", "undeclared reference to 'jsonpatch'"),
        ("quantity('1').sign() == 1", "no matching overload for 'sign'"),
        ("int(1e19) > 0", "integer overflow"),
        ("self.name.matches('a**')", "invalid matches argument"),
    ] {
        let program = compile(source).expect(source);
        let message = program.check_compatibility().err().map(|it| it.issues[0].message.clone());
        let message = message.unwrap_or_default();
        assert!(
            message.contains(reported) && message.is_empty() == reported.is_empty(),
            "{source}: {message}"
        );
    }
    assert!(compile("[1, 'a'].size() == 2").is_err());
}

#[test]
fn values_print_and_compare_as_in_kubernetes() {
    assert_all_true(&[
        "'%f %.0f'.format([1234.5, -123456.0]) == '1,234.500000 -123,456'",
        "'%e'.format([1234.5]) == '1.234500\u{202f}×\u{202f}10⁰³'",
        "string(timestamp('2020-03-01T01:02:03-02:30') + duration('1h')) == '2020-03-01T02:02:03-02:30'",
        "timestamp('2020-03-01T01:00:00+01:00') == timestamp('2020-03-01T00:00:00Z')",
        "self.tags == ['b', 'a'] && ['b', 'a'] != self.tags",
        "double('-0x1.8p2') == -6.0",
    ]);
}

#[test]
fn evaluation_stops_at_cost_and_size_limits() {
    let program = compile("self.replicas > 1").expect("a rule");
    assert_eq!(run(&program, 2).0, Err(EvaluateError::BudgetExhausted));
    let long = "lists.range(1000).all(x, lists.range(1000).all(y, x + y >= 0))";
    let program = compile(long).expect(long);
    assert_eq!(run(&program, u64::MAX).0, Err(EvaluateError::CostLimitExceeded));

    let text = Json::String("a".repeat(2_000_000).into());
    let declaration = CelEnv::new().variable("self", Type::String);
    let source = "self.replace('a', 'aaa').size() > 0";
    let program = Program::compile(source, &declaration).expect(source);
    let ty = Type::String;
    let bindings = Bindings::new().bind("self", &text, &ty);
    let result = program.evaluate(&bindings, &mut CostBudget::new(OBJECT_COST_MAX));
    assert!(matches!(result, Err(EvaluateError::TooLarge { .. })), "{result:?}");
}

/// Each step doubles a list by sharing it, so comparing or serializing the result would never finish.
#[test]
fn shared_values_are_charged_for_each_occurrence() {
    let huge = format!("optional.of([1]){}", ".optMap(x, [x, x])".repeat(60));
    let equal = compile(&format!("{huge} == {huge}")).expect("two lists");
    assert_eq!(run(&equal, OBJECT_COST_MAX).0, Err(EvaluateError::CostLimitExceeded));
    let union = format!("(self.tags + [dyn({huge}.value())]).size() > 0");
    let union = compile(&union).expect("a set and a list");
    let result = run(&union, OBJECT_COST_MAX).0;
    assert!(matches!(result, Err(EvaluateError::TooLarge { .. })), "{result:?}");
    let plain = compile("self.ports == oldSelf.ports").expect("two lists");
    assert_eq!(run(&plain, OBJECT_COST_MAX), (Ok(Some(true)), 5));
}

#[test]
fn enforces_length_and_depth_limits_exactly() {
    let long = |len: usize| format!("true{}", " ".repeat(len - 4));
    let deep = |levels: usize| format!("{}true{}", "(".repeat(levels), ")".repeat(levels));
    for (fits, rejected, limit) in [
        (long(100_000), long(100_001), "limit 100000"),
        (deep(99), deep(100), "recursion limit exceeded: 100"),
    ] {
        assert_eq!(run(&compile(&fits).expect(limit), OBJECT_COST_MAX).0, Ok(Some(true)));
        let issues = compile(&rejected).map(|_| ()).expect_err(limit).issues;
        assert!(issues[0].message.contains(limit), "{}", issues[0].message);
    }
}

#[test]
fn limits_nesting_but_not_flat_chains() {
    for deep in ["(", "[", "{1:", "!(", "-(", "a.", "f(", "1+", "a?b:", "x[", "[1].map(x,"] {
        assert!(compile(&deep.repeat(2000)).is_err(), "{deep}");
        assert!(compile(&format!("{}1", deep.repeat(2000))).is_err(), "{deep}");
    }
    let chain = format!("{}true", "true && ".repeat(5000));
    assert_eq!(run(&compile(&chain).expect("a flat chain"), OBJECT_COST_MAX).0, Ok(Some(true)));
    assert!(compile(&" ".repeat(200_000)).is_err());
}

#[derive(Debug)]
struct ReadOnlyAuthorizer;

impl Authorizer for ReadOnlyAuthorizer {
    fn decide(&self, attributes: &AuthorizerAttributes) -> AuthorizerDecision {
        let reason = format!("{} {}/{}", attributes.verb, attributes.group, attributes.resource);
        AuthorizerDecision { allowed: attributes.verb == "get", reason, error: None }
    }
}

#[test]
fn policies_can_call_authorizer_and_build_objects() {
    let declaration = CelEnv::new()
        .variable("authorizer", Type::AUTHORIZER)
        .variable("variables.limit", Type::Int)
        .variable("object", Type::Dyn)
        .message_type("Object");
    let object = json!({"metadata": {"namespace": "prod"}, "spec": {"replicas": 2}});
    let dyn_type = Type::Dyn;
    let bindings = Bindings::new()
        .bind_authorizer("authorizer", &ReadOnlyAuthorizer)
        .bind_value("variables.limit", Value::Int(3))
        .bind("object", &object, &dyn_type);
    for source in [
        "authorizer.group('apps').resource('deployments').check('get').allowed()",
        "authorizer.group('apps').resource('deployments').check('create').reason() == 'create apps/deployments'",
        "!authorizer.path('/healthz').check('post').errored()",
        "object.metadata.namespace == 'prod' && object.spec.replicas < variables.limit",
        "has(variables.limit) && [object].all(variables, !has(variables.limit))",
        "Object{spec: Object.spec{replicas: 3}}.spec.replicas == 3",
    ] {
        let program =
            Program::compile(source, &declaration).unwrap_or_else(|error| panic!("{error}"));
        let result = program.evaluate(&bindings, &mut CostBudget::new(OBJECT_COST_MAX));
        assert_eq!(result.map(|it| it.as_bool()), Ok(Some(true)), "{source}");
    }
}

const TOKENS: &[&str] = &[
    "self",
    ".",
    "name",
    "replicas",
    "tags",
    "ports",
    "(",
    ")",
    "[",
    "]",
    "{",
    "}",
    ",",
    ":",
    "?",
    "'a'",
    "1",
    "-",
    "2.5",
    "+",
    "==",
    "<",
    "&&",
    "||",
    "!",
    "in",
    "x",
    ".map(x,",
    ".all(x,",
    "size",
    "null",
    "optional.of(",
    ".value()",
    ".sum()",
    "string(",
    "%",
    "*",
    "/",
];

proptest! {
    #[test]
    fn compiling_arbitrary_text_never_panics(text in "\\PC{0,60}") {
        let _ = compile(&text);
        crate::fuzz::expression(&text);
    }

    #[test]
    fn evaluating_arbitrary_tokens_never_panics(tokens in proptest::collection::vec(proptest::sample::select(TOKENS), 0..12)) {
        for separator in ["", " "] {
            if let Ok(program) = compile(&tokens.join(separator)) {
                let _ = run(&program, 10_000);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn parsing_functions_never_panic(text in "\\PC{0,30}") {
        crate::fuzz::text(&text);
    }

    #[test]
    fn parsing_functions_never_panic_on_almost_valid_input(text in "[0-9]{0,4}[-./:hmsTZ+%a-c0-9]{0,24}") {
        crate::fuzz::text(&text);
    }
}
