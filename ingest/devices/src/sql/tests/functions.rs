//! Functions of numbers, strings and arrays.

use super::*;

#[test]
fn functions_convert_their_arguments() {
    for (expression, expected) in [
        ("[bitand('6.9', 3), bitor(-0.5, 1), bitxor(18446744073709551615, 1)]", json!([2, -1, u64::MAX - 1])),
        ("[bitnot(10), bitnot(0), bitnot(-6), bitxor(10, -1)]", json!([5, 1, 5, -11])),
        ("[trunc(4.35, 2), trunc(-1.99, -3), trunc('100.0', 1e30), trunc(1e300, 2)]", json!([4.35, -1, 100, 1e300])),
        ("[mod(-7, 2), remainder(0.3, 0.2), sign(-0.1), sign('0'), sign(9)]", json!([-1, 0.1, -1, 0, 1])),
        ("[log(1000), ln(1), exp(0), round(atan2(1, -1) * 100)]", json!([3.0, 0.0, 1.0, 236])),
        ("(SELECT VALUE trunc(n, 2) FROM [{'n': sin(1)}, {'n': cos(1)}, {'n': tan(1)}])", json!([0.84, 0.54, 1.55])),
        ("rand() >= 0 AND rand() < 1 AND rand() <> rand()", json!(true)),
        ("[nanvl(missing, 1), nanvl(null, 2), nanvl(ln(0), 3), nanvl('a', missing)]", json!([1, 2, 3, "a"])),
        ("[lpad(7, '2.9'), rpad('a', 1), rpad('a', -1), length(lpad('', 1e18))]", json!(["  7", "a ", "a", 1_000])),
        ("[ltrim('\t a '), rtrim(' a\t '), chr(97.9)]", json!(["a ", " a", "a"])),
        ("[indexof('été', 't'), indexof('a', 'b'), numbytes('été')]", json!([1, -1, 5])),
        ("regexp_substr('pump-17-4', '[0-9]+')", json!("17")),
        (r"regexp_replace('a1 b2', '(?<k>\w)(\d)(x)?', '$2_${k}$3\$$10')", json!("1_a$a0 2_b$b0")),
        ("regexp_replace('éaa', 'a*', '-')", json!("-é--")),
        ("transform('enrichArray', {'id': 1}, [{'id': 2}, {'a': 3}])", json!([{ "id": 1 }, { "a": 3, "id": 1 }])),
        // An array leaves out what is Undefined.
        ("[acos(2), exp(1000), mod(1, 0), bitand(1e30, 1), chr(128), chr(-1), md5(null), concat()]", json!([])),
        ("[regexp_substr('a', 'b'), regexp_replace('a', 'a', '$' + 1), transform('enrichArray', {}, [1])]", json!([])),
    ] {
        assert_eq!(value(expression, &json!({})), Some(expected), "{expression}");
    }
}

#[test]
fn hashes_match_the_vectors_of_their_standards() {
    for (name, start) in [
        ("md2", "da853b0d"),
        ("md5", "90015098"),
        ("sha1", "a9993e36"),
        ("sha224", "23097d22"),
        ("sha256", "ba7816bf"),
        ("sha384", "cb00753f"),
        ("sha512", "ddaf35a1"),
    ] {
        assert_eq!(value(&format!("substring({name}('abc'), 0, 8)"), &json!({})), Some(start.into()), "{name}");
    }
}

#[test]
fn wrong_calls_and_excessive_payloads_fail_with_a_reason() {
    let payload = json!({ "long": "a".repeat(50_000), "groups": "$1".repeat(9_000), "items": vec![json!({}); 9_000] });
    for (expression, expected) in [
        ("aws_lambda('f', *)", "calls an AWS service"),
        ("traceid()", "use newuuid()"),
        ("nanvl(1)", "two arguments"),
        ("transform('enrich', a, b)", "takes 'enrichArray'"),
        ("regexp_substr(a, b)", "a pattern in quotes"),
        ("regexp_substr(a, '(a{1000}){1000}')", "size limit"),
        ("regexp_replace(a, 'b', '$1')", "must name a group"),
        ("regexp_replace(long, 'a', long)", "the result of regexp_replace() exceeds"),
        ("regexp_replace(long, '(a+)', groups)", "the result of regexp_replace() exceeds"),
        ("regexp_replace(long, '(b)?', groups)", "the work of"),
        ("regexp_replace(long, 'a', '')", "the work of"),
        ("transform('enrichArray', {'a': long}, items)", "the result of transform() exceeds"),
        ("(SELECT VALUE lpad(lpad('', 1000), 1000) FROM items)", "the work of"),
    ] {
        assert_fails(&format!("SELECT VALUE {expression}"), &payload, expected);
    }
}
