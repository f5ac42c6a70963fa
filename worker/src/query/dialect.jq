# The behavior of jq 1.6 where that of jaq differs. This file itself runs with jaq's operators.
# A definition that replaces one of jaq's reaches the original through an alias that precedes it.

def env: {};

# Operators. As in jq, the right operand is evaluated first.
def __double: if isnumber then . * 1.0 end;
def __divisor: if . == 0 then error("the divisor is zero") end;
def __add($r; $l): ($l | __double) + $r | __number;
def __subtract($r; $l): ($l | __double) - $r | __number;
def __multiply($r; $l):
  if $l | isstring then $l * ($r | if . > 0 and . < 1 then 1 else floor end)
  elif ($l | isnumber) and ($r | isstring) then __multiply($l; $r)
  else ($l | __double) * $r | __number end;
def __divide($r; $l): $l / ($r | __divisor) | __number;
def __integer: if fabs < pow(2; 63) then trunc else error("% needs numbers below 2^63") end;
def __modulo($r; $l): fmod($l | __integer; $r | __integer | __divisor) + 0 | __number;
def __update(target; $r; operator): target |= ([., $r] | operator);
def __index(start; $at; fail):
  start | if isobject and ($at | isstring | not) then "the key of an object must be a string" | fail
  elif isarray and ($at | isnumber and . != floor) then null
  elif isarray or isobject or . == null then .[$at | __number]
  else "cannot index \(type)" | fail end;
def __slice(start; $from; $to; fail):
  start | if isstring or isarray then
    length as $n | def place: if . < 0 then [. + $n, 0] | max end;
    .[($from // 0 | place | floor):($to // $n | place | ceil)]
  elif . != null then "cannot slice \(type)" | fail end;

# Text
def __numbers: if . >= [] then .[] |= __numbers else __number end;
def __tojson: tojson;
def tojson: __numbers | __tojson;
def tostring: if isstring | not then tojson end;
def tonumber:
  if isnumber then .
  elif explode | .[0] > 48 and min >= 48 and max <= 57 then fromjson | __number
  else (capture("^\\s*(?:\\+|(?<s>-))?0*(?<i>\\d*)(?:\\.(?<f>\\d*))?(?<e>[eE][-+]?\\d+)?\\s*$") as $it
    | select(test("^[^eE]*\\d")) | $it | "\(.s // "")\(.i | select(. != "") // 0).\(.f // "")0\(.e // "")"
    | fromjson | __number) // error("\(tojson) is not a number") end;
def @text: tostring;
def @json: tojson;
def @html: tostring | escape_html;
def @base64: tostring | encode_base64;
def @base64d: tostring | . + ["", "", "==", "="][length % 4] | decode_base64;
def @uri: reduce ("!", "*", "'", "(", ")") as $c (tostring | encode_uri; split($c | encode_uri) | join($c));
def __sh: @sh;
def @sh: __numbers | __sh;
def __join($s): join($s);
def join($s):
  map(if . == null then "" elif . >= [] then error("cannot join \(type)") else tostring end) | __join($s);
def __ltrimstr($s): ltrimstr($s);
def ltrimstr($s): if isstring and ($s | isstring) then __ltrimstr($s) end;
def __rtrimstr($s): rtrimstr($s);
def rtrimstr($s): if isstring and ($s | isstring) then __rtrimstr($s) end;
def __indices($s): indices($s);
def indices($s):
  if isstring and ($s | isstring) then
    reduce (tobytes | __indices($s | tobytes)[]) as $at ([];
      if . == [] or $at >= last + ($s | utf8bytelength) then . + [$at] end)
  elif . != null then __indices($s) end;
def index($s): indices($s)[0];
def rindex($s): indices($s)[-1];

# Collections
def __reverse: reverse;
def reverse: if length == 0 then [] else __reverse end;
def __contains($x): contains($x);
def contains($x): if type == ($x | type) then __contains($x) else error("\(type) cannot contain \($x | type)") end;
def inside($all): . as $x | $all | contains($x);
def __has($k): has($k);
def has($k): __has($k) and (isarray and $k < 0 | not);
def __flatten: flatten;
def flatten: [.[]] | __flatten;
def __limit($n; f): limit($n; f);
def limit($n; f): if $n < 0 then f else __limit([$n, 1] | max; f) end;
def delpaths($all):
  reduce (($all | unique | reverse[]) as $p | select(getpath($p[:-1]) != null) | $p) as $p (.;
    getpath($p[:-1]) |= if isobject then with_entries(select(.key != $p[-1])) else del(.[$p[-1]]) end);
def del(f): delpaths([path(f)]);
def last(f): reduce f as $x (null; $x);
def nth($n; f): last(limit($n + 1; f));
def from_entries:
  map({(.key // .Key // .name // .Name): (if has("value") then .value else .Value end)}) | add // {};
def with_entries(f): to_entries | map(f) | from_entries;
def IN(all): . as $x | any(all; . == $x);

# Times have whole seconds, and the formats of the C locale.
def __format: gsub("(?<it>%.)";
  {"%c": "%a %b %e %T %Y", "%x": "%D", "%f": "%%f", "%N": "%%N", "%L": "%%L"}[.it] // .it);
def __strftime($f): strftime($f);
def strftime($f): __strftime($f | if any(contains("%c", "%x", "%f", "%N", "%L"); .) then __format end);
def strflocaltime($f): strftime($f);
def __strptime($f): strptime($f);
# jaq reads the formats with further directives, such as week numbers and fractions.
def strptime($f): __time($f) // (
  if $f | test("%[-_0-9]*[.:fGgNPQUVW]") | not then error("date \(tojson) does not match format \($f | tojson)")
  elif $f | endswith("%z") then sub("(Z|[-+]\\d\\d:\\d\\d)$"; "+0000") end | __strptime($f));
def __mktime: mktime;
def mktime: .[:6] | map(floor) | (.[:2] + [1, 0, 0, 0] | __mktime) + (.[2] - 1) * 86400 + .[3] * 3600 + .[4] * 60 + .[5] * 1;
def todateiso8601: strftime("%Y-%m-%dT%H:%M:%SZ");
def todate: todateiso8601;
def fromdateiso8601: strptime("%Y-%m-%dT%H:%M:%SZ") | mktime;
def fromdate: fromdateiso8601;

# Regular expressions. jaq knows only the letters of ASCII, and omits a group that has not matched.
def __checked($re; $flags):
  if length != utf8bytelength
    and (($re | test("\\\\[wWbB]|\\[:")) or ($re | length != utf8bytelength and (contains("(?i") or ($flags | index("i")))))
  then error("\($re) is supported only for ASCII text")
  elif endswith("\n") and ($re | contains("$")) then error("$ is not supported before a final newline") end;
def __matches($re; $flags): __checked($re; $flags) | matches($re; $flags // "")[];
def __groups($re; $flags):
  ([$re | scan("\\\\.|\\[(?:\\\\.|[^\\]])*\\]|\\(\\?[^<]|\\(") | select(. == "(")] | length) as $count
  | __matches($re; $flags)
  | if length <= $count then error("a group of \($re) has not matched: use capture") end;
def __sub($re; f; $flags): __checked($re; $flags) | sub($re; f; $flags // "");
def test($re; $flags): isempty(__matches($re; $flags)) | not;
def match($re; $flags): __groups($re; $flags) | .[0] + {captures: .[1:]};
def capture($re; $flags):
  ([$re | scan("\\(\\?<(\\w+)>") | {(.[0]): null}] | add) + (__matches($re; $flags) | capture_of_match);
def scan($re): __groups($re; "g") | map(.string) | if .[1] then .[1:] else .[0] end;
def split($re; $flags): __checked($re; $flags) | split_($re; $flags + "g");
def splits($re; $flags): split($re; $flags)[];
def sub($re; f; $flags): __sub($re; f; $flags);
def gsub($re; f; $flags): sub($re; f; $flags + "g");
def test($re): test($re; "");
def match($re): match($re; "");
def capture($re): capture($re; "");
def splits($re): splits($re; "");
def sub($re; f): sub($re; f; "");
def gsub($re; f): sub($re; f; "g");
