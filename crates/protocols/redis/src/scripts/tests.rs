//! Tests of scripts on an empty store: Redis's replies, the limits, isolation, and properties of the libraries.

use proptest::{collection::vec, prelude::*, sample::select};

use super::{meter::Limit, *};
use crate::reply::Protocol;

const TIGHT: Limits = Limits {
    steps: 300_000,
    time: Duration::from_secs(600),
    memory_bytes: 8 << 20,
    reply_bytes: 1 << 20,
    source_bytes: SOURCE_BYTES_MAX,
    is_small: false,
};

/// Returns a reply in RESP2, with spaces for line ends.
fn text(reply: &Reply) -> String {
    let mut out = Vec::new();
    reply.encode(Protocol::Resp2, &mut out);
    String::from_utf8_lossy(&out).replace("\r\n", " ").trim().to_owned()
}

fn eval(code: &str) -> String {
    text(&Context::empty().call(&["EVAL", code, "0"]))
}

fn manage(context: &Context, words: &[&str]) -> String {
    let args: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    text(&script(&context.services().scripts, &args).unwrap_or_else(Reply::from))
}

/// Asserts that a script aborts its evaluation, which discards all changes.
#[track_caller]
fn assert_stopped(code: &str, limits: Limits, limit: Limit) {
    let mut context = Context::empty();
    let parsed = Script::parse(code.as_bytes()).unwrap();
    let result = run(&mut context, &Invocation { script: &parsed, keys: &[], arguments: &[], limits }, Mode::ReadWrite);
    let aborted = context.exceeded_limit().map(|error| error.to_string());
    assert_eq!(aborted, Some(limit.error().to_string()), "{code}: {result:?}");
}

#[test]
fn scripts_have_the_replies_of_redis() {
    let hex = "local function hex(s) return (s:gsub('.', function(c) return ('%02x'):format(c:byte()) end)) end ";
    let lines = include_str!("replies.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines: Vec<&str> = lines.collect();
    assert!(lines.len() > 100);
    let mut differences = Vec::new();
    for case in lines.chunks(2) {
        let code = format!("{hex}{}", case[0]);
        let reply = eval(&code).replace(&sha1_hex(code.as_bytes()), "SHA");
        if reply != case[1].trim() {
            differences.push(format!("{}\n{}\n    {reply}", case[0], case[1]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn arguments_and_shebangs_are_checked() {
    let mut context = Context::empty();
    context.check(
        "EVAL return{KEYS,ARGV} 1 k a b => *2 *1 $1 k *2 $1 a $1 b
        EVAL return -1 => -ERR Number of keys can't be negative
        EVAL return 2 k => -ERR Number of keys can't be greater than number of args
        EVALSHA abc x => -NOSCRIPT No matching script. Please use EVAL.
        EVALSHA abc 0 => -NOSCRIPT No matching script. Please use EVAL.",
    );
    for (code, expected) in [
        ("#!lua flags=allow-oom,no-cluster\nreturn 1", ":1"),
        ("#!lua\nerror('x')", "-ERR user_script:2: x script: "),
        ("#!lua flags=x\nreturn 1", "-ERR Unexpected flag in script shebang: x"),
        ("#!js\nreturn 1", "-ERR Unexpected engine in script shebang: #!js"),
        ("#!lua a=b\nreturn 1", "-ERR Unknown lua shebang option: a=b"),
        ("#!lua", "-ERR Invalid script shebang"),
        ("\x1bLuaQ", "-ERR Error compiling script (new function): attempt to load a binary chunk"),
        (" ".repeat(SOURCE_BYTES_MAX + 1).as_str(), "-ERR the script has 262145 bytes"),
        (format!("return {}1", "nil or ".repeat(2_000)).as_str(), ":1"),
        (format!("return {}1", "nil or ".repeat(2_001)).as_str(), "-ERR Error compiling script"),
        ("return redis.call('scan', '0')", "-ERR a script cannot call 'scan'"),
        ("return unpack({}, -2^31, 2^31 - 1)", "-ERR position out of bounds"),
    ] {
        let reply = eval(code);
        assert!(reply.starts_with(expected), "{reply}");
    }
}

#[test]
fn the_cache_has_the_scripts_that_compiled() {
    let mut context = Context::empty();
    let [loaded, evaluated, invalid] = ["return 1", "error()", "("].map(|code| sha1_hex(code.as_bytes()));
    assert_eq!(loaded, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    assert_eq!(manage(&context, &["SCRIPT", "LOAD", "return 1"]), format!("$40 {loaded}"));
    assert!(manage(&context, &["SCRIPT", "LOAD", "("]).starts_with("-ERR Error compiling script"));
    context.call(&["EVAL", "error()", "0"]);
    context.call(&["EVAL", "(", "0"]);
    assert_eq!(manage(&context, &["SCRIPT", "EXISTS", &loaded, &evaluated, &invalid]), "*3 :1 :1 :0");
    context.check(&format!("EVALSHA_RO {} 0 => :1", loaded.to_uppercase()));

    assert_eq!(manage(&context, &["SCRIPT", "FLUSH", "ASYNC"]), "+OK");
    context.check(&format!("EVALSHA {loaded} 0 => -NOSCRIPT No matching script. Please use EVAL."));
    assert_eq!(manage(&context, &["SCRIPT", "LOAD"]), "-ERR wrong number of arguments for 'script|load' command");
}

#[test]
fn read_only_scripts_neither_write_nor_publish() {
    let mut context = Context::empty();
    for command in ["set", "publish"] {
        let code = format!("return redis.pcall('{command}', 'a', 1)");
        let flagged = format!("#!lua flags=no-writes\n{code}");
        for args in [["EVAL_RO", code.as_str(), "0"], ["EVAL", flagged.as_str(), "0"]] {
            assert_eq!(text(&context.call(&args)), "-ERR Write commands are not allowed from read-only scripts.");
        }
    }
    let reply = context.call(&["EVAL_RO", "#!lua\nreturn 1", "0"]);
    assert_eq!(text(&reply), "-ERR Can not execute a script with write flag using *_ro command.");
    assert!(!context.has_changes() && context.take_effects().messages.is_empty());
}

#[test]
fn an_error_keeps_earlier_writes_and_the_selected_database() {
    let mut context = Context::empty();
    let code = "redis.call('select', 1) redis.call('set', 'a', redis.call('time')[1]) redis.call('hget', 'a', 'f')";
    assert!(text(&context.call(&["EVAL", code, "0"])).starts_with("-WRONGTYPE "));
    assert!(context.exceeded_limit().is_none());
    context.check("GET a => $-1");
    context.select(1);
    context.check("GET a => $4 1000");
}

#[test]
fn a_command_takes_thousands_of_unpacked_arguments() {
    let code = "local t = {} for i = 1, 7500 do t[i] = 'm' .. i end return redis.call('sadd', 's', unpack(t))";
    assert_eq!(eval(code), ":7500");
}

#[test]
fn no_script_can_catch_a_limit() {
    for (body, limit) in [
        ("while true do end", Limit::Steps),
        ("string.rep('', 2^30)", Limit::Steps),
        ("table.insert({}, -2^30, 1)", Limit::Steps),
        ("string.find(('a'):rep(40), ('a*'):rep(20) .. 'b')", Limit::Steps),
        ("local t = {} for i = 1, 15 do t = {t, t, t, t, t} end cmsgpack.pack(t)", Limit::Steps),
        ("local function f(n) for i = 1, n > 0 and 2 or 0 do coroutine.wrap(f)(n - 1) end end f(50)", Limit::Steps),
        ("local s = 'x' while true do s = s .. s end", Limit::Memory),
        ("local function f() return 1 + f() end f()", Limit::Depth),
        ("local function f() tostring(setmetatable({}, {__tostring = f})) end f()", Limit::Depth),
        ("local function f() table.sort({1, 2}, f) end f()", Limit::Depth),
        ("string.find('a', ('a?'):rep(1e4))", Limit::Depth),
        ("local t = {} t[1] = t cjson.encode(t)", Limit::Depth),
        ("cjson.decode(('['):rep(1e3))", Limit::Depth),
        ("cmsgpack.unpack(('\\145'):rep(1e3))", Limit::Depth),
    ] {
        for caller in [
            "body()",
            "pcall(body)",
            "xpcall(body, function() while true do end end)",
            "coroutine.resume(coroutine.create(body))",
        ] {
            assert_stopped(&format!("local function body() {body} end {caller} return 1"), TIGHT, limit);
        }
    }
    assert_stopped("local t = {} t[1] = t return t", TIGHT, Limit::Depth);
    assert_stopped(&format!("return {}1", "nil or ".repeat(501)), Limits::SMALL, Limit::Source);
    assert_stopped("local t = {('x'):rep(1e3)} for i = 1, 20 do t = {t, t} end return t", TIGHT, Limit::Reply);
    assert_stopped("while true do end", Limits { time: Duration::ZERO, ..TIGHT }, Limit::Time);
    assert_eq!(eval("return 1"), ":1");
}

#[test]
fn no_script_can_catch_a_limit_of_the_store() {
    let mut context = Context::empty();
    let code = "local value = ('x'):rep(2^20) for i = 1, 25 do pcall(redis.pcall, 'set', i, value) end return 1";
    assert_eq!(context.call(&["EVAL", code, "0"]), Reply::from(Error::LARGE_WRITE_TOO_LARGE));
    assert!(context.exceeded_limit().is_some());
}

#[test]
fn the_small_memory_limit_never_becomes_an_error_of_the_script() {
    let limits = Limits { memory_bytes: Limits::SMALL.memory_bytes, is_small: true, ..TIGHT };
    let mut finished = 0;
    // Some of these heaps leave less memory than the stack needs for `unpack`.
    for tables in (0..=14_000).rev().step_by(500) {
        let code = format!(
            "local t, ballast = {{}}, {{}} for i = 1, 7000 do t[i] = i end for i = 1, {tables} do ballast[i] = {{}} end
            return select('#', unpack(t))"
        );
        let parsed = Script::parse(code.as_bytes()).unwrap();
        let invocation = Invocation { script: &parsed, keys: &[], arguments: &[], limits };
        let mut context = Context::empty();
        let result = run(&mut context, &invocation, Mode::ReadWrite);
        if context.exceeded_limit().is_none() {
            assert_eq!(text(&result.unwrap()), ":7000", "{tables}");
            finished += 1;
        }
    }
    assert!(finished > 0);
}

#[test]
fn garbage_does_not_accumulate() {
    assert_eq!(eval("local s = ('x'):rep(2^18) for i = 1, 1000 do local copy = s .. i end return 1"), ":1");
}

#[test]
fn the_deepest_values_fit_on_the_stack_of_the_deepest_script() {
    let code = "local function nest(levels)
            if levels > 0 then return select(2, assert(pcall(nest, levels - 1))) end
            cmsgpack.unpack(('\\145'):rep(128) .. '\\1')
            string.find('a', ('a?'):rep(128))
            return #cjson.encode(cjson.decode(('['):rep(128) .. '1' .. (']'):rep(128)))
        end
        return nest(180)";
    assert_eq!(eval(code), ":257");
}

#[test]
fn a_script_leaves_nothing_for_the_next() {
    let observer = "return {type(rawget(_G, 'x')), #string, type(string.x), ('a'):upper(), cjson.encode(1/3),
        type(redis.call('get', 'a')), type(KEYS[1]), math.random(2^30) == math.random(2^30)}";
    let expected = "*8 $3 nil :0 $3 nil $1 A $16 0.33333333333333 $7 boolean $3 nil $-1";
    for code in [
        "rawset(_G, 'x', 1)",
        "rawset(string, 'x', 1)",
        "table.insert(string, 1)",
        "getmetatable('').__index.upper = string.lower",
        "rawset(getmetatable('').__index, 'upper', string.lower)",
        "setmetatable(string, {__index = function() return 1 end})",
        "getmetatable(_G).__index.x = 1",
        "cjson.encode_number_precision(2) redis.setresp(3) KEYS[1] = 1",
    ] {
        eval(code);
        assert_eq!(eval(observer), expected, "{code}");
    }

    let after_seed = || {
        eval("math.randomseed(1)");
        eval("return {math.random(2^30), math.random(2^30)}")
    };
    assert_ne!(after_seed(), after_seed());
}

#[test]
fn the_sandbox_has_no_way_out() {
    let names = "load loadstring loadfile dofile require module package debug io os print newproxy getfenv setfenv";
    for name in names.split(' ') {
        assert!(eval(&format!("return {name}")).contains("nonexistent global variable"), "{name}");
    }
    assert_eq!(eval("return {type(string.dump), type(('').dump)}"), "*2 $3 nil $3 nil");
}

/// Generates the Lua source of a value that both JSON and MessagePack can represent.
fn lua_value() -> impl Strategy<Value = String> {
    let string = || {
        let escaped = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("\\{byte}")).collect::<Vec<_>>().concat();
        vec(any::<u8>(), 0..40).prop_map(move |bytes| format!("'{}'", escaped(bytes)))
    };
    let leaf = prop_oneof![
        any::<bool>().prop_map(|flag| flag.to_string()),
        (any::<i64>(), 18..64_u32).prop_map(|(bits, shift)| (bits >> shift).to_string()),
        (any::<i32>(), -30..30_i32).prop_map(|(digits, exponent)| format!("{digits}e{exponent}")),
        string(),
    ];
    leaf.prop_recursive(4, 60, 20, move |inner| {
        let member = (string(), inner.clone()).prop_map(|(key, value)| format!("[{key}] = {value}"));
        prop_oneof![vec(inner, 0..20), vec(member, 0..20)].prop_map(|items| format!("{{{}}}", items.join(", ")))
    })
}

fn pattern_item() -> impl Strategy<Value = &'static str> {
    select("a b . %a %D %s [ab] [^a] [a- ] * + - ? ^ $ ( ) () %1 %b() %f[a] %".split(' ').collect::<Vec<_>>())
}

proptest! {
    #[test]
    fn values_survive_both_codecs(value in lua_value()) {
        let check = "local function equal(a, b)
                if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
                for key in pairs(b) do if a[key] == nil then return false end end
                for key in pairs(a) do if not equal(a[key], b[key]) then return false end end
                return true
            end
            return {equal(v, cjson.decode(cjson.encode(v))), equal(v, cmsgpack.unpack(cmsgpack.pack(v)))}";
        let code = format!("local v = {value} {check}");
        prop_assume!(code.len() <= SOURCE_BYTES_MAX);
        prop_assert_eq!(eval(&code), "*2 :1 :1");
    }

    #[test]
    fn json_numbers_have_the_digits_of_printf(digits in any::<i64>(), shift in 0..64_u32, exponent in -40..20_i32) {
        let number = format!("{}e{exponent}", digits >> shift);
        let printed = eval(&format!("return string.format('%.14g', {number})"));
        prop_assert_eq!(eval(&format!("return cjson.encode({number})")), printed);
    }

    #[test]
    fn integers_survive_struct(bits in any::<i64>(), size in 1..=6_u32, order in select(vec!["<", ">"])) {
        let value = bits >> (64 - 8 * size);
        let code = format!("local f = '{order}xi{size}' return {{struct.unpack(f, struct.pack(f, {value}))}}");
        prop_assert_eq!(eval(&code), format!("*2 :{value} :{}", size + 2));
    }

    #[test]
    fn patterns_match_as_in_lua(subject in "[ab1 ()]{0,8}", items in vec(pattern_item(), 0..7)) {
        let code = "local s, p, results = ARGV[1], ARGV[2], {}
            local function note(ok, ...)
                results[#results + 1] = ok and table.concat({...}, ',') or 'error'
            end
            note(pcall(string.find, s, p))
            note(pcall(string.match, s, p, 2))
            note(pcall(string.gsub, s, p, '<%0%1>'))
            note(pcall(string.gsub, s, p, function(first) return first ~= 'a' and '<' .. first .. '>' end, 3))
            note(pcall(function() for first in s:gmatch(p) do note(true, first) end end))
            return table.concat(results, ';')";
        let pattern = items.concat();
        let stock = mlua::Lua::new();
        stock.globals().set("ARGV", [subject.as_str(), pattern.as_str()]).unwrap();
        let expected: String = stock.load(code).call(()).unwrap();
        prop_assert_eq!(Context::empty().call(&["EVAL", code, "0", &subject, &pattern]), Reply::bulk(expected));
    }

    #[test]
    fn the_libraries_accept_any_bytes(format in "[bHi0-9cfdsx!<>%()*]{0,8}", data in vec(any::<u8>(), 0..40)) {
        fuzz(&[format.as_bytes(), b"\0".as_slice(), data.as_slice()].concat());
        prop_assert_eq!(eval("return 1"), ":1");
    }
}
