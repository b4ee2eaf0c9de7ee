"""The forms that an expression of each kind can take.

In a form, `$kind` stands for an expression of that kind or for one of the `WORDS`, and `$T` for one
kind throughout the form. `$wide` marks an operand that may have more bits here than in PostgreSQL.

Three kinds are not types. `small` is an integer that suits as a count or a position. `number` is
of any numeric type. `approx` is a number whose last digits depend on the implementation, so it
appears only as a result, and never as an argument.
"""

from .data import ZONES, quoted


def _list(text: str) -> list[str]:
    """Splits at line breaks and at semicolons."""
    return [form.strip() for form in text.replace("\n", ";").split(";") if form.strip()]


def _strings(text: str) -> list[str]:
    return [quoted(word) for word in text.split(";")]


NUMBERS = ["int", "numeric", "float"]
# The kinds that can be compared, sorted and grouped.
ORDERED = [*NUMBERS, "small", "text", "bool", "date", "timestamp", "timestamptz", "interval"]
VALUES = [*ORDERED, "ints", "texts", "json"]

WORDS = {
    "compare": _list("=; =; <>; <; <=; >; >="),
    "not": ["", "NOT "],
    "quantifier": ["ANY", "ALL"],
    "digits": _list("0; 1; 2; 4; -1"),
    "index": _list("1; 2; 3; 5"),
    "zone": [quoted(zone) for zone in ZONES],
    "unit": _strings("year;quarter;month;week;day;hour;minute;second;milliseconds"),
    "datefield": _list("year; quarter; month; week; day; dow; isodow; doy; isoyear; century"),
    "clockfield": _list("hour; minute; second; milliseconds; microseconds; epoch"),
    "spanfield": _list("year; month; day; hour; minute; second; epoch"),
    "stride": [f"INTERVAL '{it}'" for it in _list("15 minutes; 1 hour; 7 hours; 1 day; 7 days")],
    "picture": _strings(
        "YYYY-MM;YYYY-MM-DD HH24:MI:SS;DD Mon YY;FMDay, FMDD FMMonth;HH12:MI AM;IYYY-IW-ID;"
        'DDD Q D;SS.MS US;Month DY;YYYY"T"HH24'
    ),
    "like": _strings("%;a%;%b;_;a_b;a\\_b;%\\%;%é;;__%;A%"),
    "similar": _strings("a%;(a|b)+;_;[a-c]*;%(b|é);a.b;[0-9]{2}"),
    "regex": _strings("a;^a.;b$;[a-z]+;(a)(b)?;\\d+;^$;é|本;\\s"),
    "separator": _strings(",; ;a;ab;é"),
    "key": _strings("a;b;missing"),
    "path": _strings("{a};{a,b};{a,b,0};{b,0,a};{0};{2,0}"),
    "digitstring": _strings("0;12;-7; 42 ;+3;1.5;1e2;;abc;99999999999"),
    "truth": _strings("t;false;yes;off;0;TRUE; true ;maybe"),
}

# Constants as people write them. The values of the columns are used as constants too.
LITERALS = {
    "small": _list("0; 1; 2; 3; 5; (-1); (-2)"),
    "int": _list("0; 1; 2; 7; (-3); 100; 100000; 2147483647; 3000000000"),
    "numeric": _list("0.0; 0.1; 0.5; 1.0; 1.5; 2.50; (-2.5); 0.001; 1234567.89; 1e3"),
    "text": _strings(";a;ab;A;b;é; ;12"),
    "bool": ["true", "false"],
    "date": ["DATE '2024-03-10'", "DATE '2024-01-31'"],
    "timestamp": ["TIMESTAMP '2024-03-10 02:30'", "TIMESTAMP '2024-02-29'"],
    "timestamptz": ["TIMESTAMPTZ '2024-11-03 01:30'", "TIMESTAMPTZ '2024-03-31 03:00+02'"],
    "interval": [f"INTERVAL '{it}'" for it in _list("1 day; 1 month; 25 hours; 1.5 days; 01:30")],
    "ints": ["ARRAY[1, 2]", "ARRAY[1, NULL]"],
    "texts": ["ARRAY['a', 'é']"],
}

# Forms whose result has the kind `$T`.
ANY_VALUE = _list("""
    coalesce($T, $T); CASE WHEN $bool THEN $T ELSE $T END; CASE WHEN $bool THEN $T END
    CASE $small WHEN $small THEN $T WHEN $small THEN $T ELSE $T END
""")
ANY_ORDERED = _list("nullif($T, $T); greatest($T, $T); least($T, $T, $T)")

# Conditions on values of one ordered kind.
COMPARISONS = _list("""
    ($T $compare $T); ($T $compare $T); ($T $compare $T); ($T IS $not NULL)
    ($T IS $not DISTINCT FROM $T); ($T $not BETWEEN $T AND $T); ($T $not IN ($T, $T))
    ($T $not IN ($T, $T, $T, NULL))
""")

FORMS = {
    "small": _list("($small + $small); ($small - $small); ($small % 3); abs($small)"),
    "int": _list("""
        ($int$wide + $int); ($int$wide - $int); ($int$wide * $int); ($int$wide / $int)
        ($int$wide / nullif($int, 0)); ($int % nullif($int, 0)); mod($int, 7); (- $int$wide)
        abs($int$wide); ($int & $int); ($int | $int); ($int::bigint >> $index); $small
        gcd($int, $int); $number::smallint; $number::int; $number::bigint; $bool::int
        $digitstring::text::int; length($text); octet_length($text); strpos($text, $text)
        position($text IN $text); ascii($text); ($date - $date); cardinality($ints)
        array_length($ints, 1); ($ints)[$index]; array_position($ints, $small)
        extract($datefield FROM $date)::int; extract($datefield FROM $timestamp)::int
        extract($datefield FROM $timestamptz)::int; extract(hour FROM $timestamptz)::int
    """),
    "numeric": _list("""
        ($numeric + $numeric); ($numeric - $numeric); ($numeric * $numeric); ($numeric + $int)
        ($int * $numeric); ($numeric % nullif($numeric, 0)); (- $numeric); abs($numeric)
        round($numeric); round($numeric, $digits); trunc($numeric); trunc($numeric, $digits)
        ceil($numeric); floor($numeric); sign($numeric); $int::numeric; $number::numeric(12,2)
        $numeric::numeric(6,1); $digitstring::text::numeric; coalesce($numeric, $int)
        round($numeric / nullif($int, 0), 2); CASE WHEN $bool THEN $int ELSE $numeric END
    """),
    "float": _list("""
        ($float + $float); ($float - $float); ($float * $float); ($float / $float)
        ($float / nullif($float, 0)); ($float + $int); ($float * $numeric); (- $float); abs($float)
        round($float); trunc($float); ceil($float); floor($float); sign($float); sqrt($float)
        sqrt(abs($float)); $number::float8; $number::real; $digitstring::text::float8
        coalesce($float, $numeric)
    """),
    "approx": _list("""
        ($numeric / $numeric); ($numeric / nullif($numeric, 0)); ($numeric / nullif($int, 0))
        ($int / nullif($numeric, 0)); (100.0 * $int / nullif($int, 0)); ln($float); exp($float)
        ln(abs($numeric) + 1); log(abs($float) + 1); sqrt(abs($numeric)); power($float, $small)
        power($numeric, 2); power($small, $small); ($small ^ 2); sin($float); atan2($float, $float)
        extract($clockfield FROM $timestamp); extract($clockfield FROM $timestamptz)
        extract(epoch FROM $date); extract($spanfield FROM $interval)
        date_part('epoch', $timestamptz - $timestamptz)
    """),
    "text": _list("""
        ($text || $text); ($text::text || $int); concat($text, $text, $int); upper($text)
        concat_ws($separator, $text, $text); lower($text); initcap($text); reverse($text)
        trim($text); ltrim($text, $text); rtrim($text); trim(BOTH $text FROM $text); md5($text)
        substr($text, $small); substr($text, $small, $small); left($text, $small)
        substring($text FROM $small FOR $index); substring($text FROM $regex); right($text, $small)
        lpad($text, $small, $text); rpad($text, $small); repeat($text, $small)
        replace($text, $text, $text); translate($text, $text, $text)
        split_part($text, $separator, $small); overlay($text PLACING $text FROM $index)
        regexp_replace($text, $regex, '<\\1>'); regexp_replace($text, $regex, '-', 'g')
        $int::text; $bool::text; $date::text; $numeric::numeric(20,2)::text; ($texts)[$index]
        to_char($timestamp, $picture); to_char($timestamptz, $picture); to_char($date, $picture)
        array_to_string($texts, $separator); array_to_string($ints, ',', '*')
        ($json ->> $key); ($jsonarray ->> $small); ($json #>> $path); jsonb_typeof($json)
    """),
    "bool": _list("""
        ($bool AND $bool); ($bool OR $bool); ($bool AND $bool); ($bool OR $bool); (NOT $bool)
        ($bool IS $not TRUE); ($bool IS $not FALSE); ($bool IS $not UNKNOWN); $truth::text::boolean
        ($number $compare $number); ($number $compare $number); ($int $not IN ($numeric, $int))
        ($date $compare $timestamp); ($timestamp $compare $timestamptz)
        ($date $compare $timestamptz); ($timestamptz $compare '2024-03-10 03:00')
        (($small, $text) $compare ($small, $text)); ($text $not LIKE $like)
        ($text $not ILIKE $like); ($text $not SIMILAR TO $similar); ($text ~ $regex)
        ($text !~* $regex); starts_with($text, $text); ($small $compare $quantifier($ints))
        ($text $compare $quantifier($texts)); ($ints @> $ints); ($ints && $ints); ($ints = $ints)
        ($ints IS NULL); ($json @> $json); ($json ? $key); ($json IS NULL)
    """),
    "date": _list("""
        ($date + $small); ($date - $small); $timestamp::date; $timestamptz::date
        make_date(2024, $index, 28 + $small); to_date(to_char($date, 'DD.MM.YYYY'), 'DD.MM.YYYY')
    """),
    "timestamp": _list("""
        ($timestamp + $interval); ($timestamp - $interval); ($date + $interval)
        ($date - $interval); $date::timestamp; $timestamptz::timestamp
        ($timestamptz AT TIME ZONE $zone); date_trunc($unit, $timestamp)
        date_bin($stride, $timestamp, TIMESTAMP '2001-01-01')
    """),
    "timestamptz": _list("""
        ($timestamptz + $interval); ($timestamptz - $interval); $date::timestamptz
        $timestamp::timestamptz; ($timestamp AT TIME ZONE $zone); date_trunc($unit, $timestamptz)
        date_trunc($unit, $timestamptz, $zone); to_timestamp($small * 86400.5)
        date_bin($stride, $timestamptz, TIMESTAMPTZ '2001-01-01 00:00:00+00')
        to_timestamp(to_char($timestamp, 'YYYYMMDD HH24MI'), 'YYYYMMDD HH24MI')
    """),
    "interval": _list("""
        ($interval + $interval); ($interval - $interval); (- $interval); ($interval * $small)
        ($interval / 2); ($timestamp - $timestamp); ($timestamptz - $timestamptz)
        age($timestamp, $timestamp)
    """),
    "ints": _list("""
        ARRAY[$small, $small]; ($ints || $ints); array_append($ints, $small)
        array_prepend($small, $ints); array_remove($ints, $small); ($ints)[$index:$index]
    """),
    "texts": _list("""
        ARRAY[$text, $text]; string_to_array($text, $separator); regexp_match($text, $regex)
        array_cat($texts, $texts)
    """),
    "json": _list("($json -> $key); ($jsonarray -> $small); ($json #> $path)"),
}

# Aggregates by the kind of their result. Materialized views can maintain all of these.
AGGREGATES = {
    "int": _list("""
        count(*); count($number); count(DISTINCT $T); sum($int); sum(DISTINCT $int); bit_or($int)
        min($int); max($int)
    """),
    "numeric": _list("sum($numeric); sum(DISTINCT $numeric); min($numeric); max($numeric)"),
    "approx": _list("""
        avg($int); avg($numeric); avg(DISTINCT $small); sum($float); avg($float)
        stddev_samp($small); var_pop($small); covar_pop($small, $small); corr($small, $small)
    """),
    "bool": _list("bool_and($bool); bool_or($bool)"),
    "value": _list("min($extreme); max($extreme)"),
}
# The kinds that `$extreme` stands for.
WITH_EXTREMES = ["float", "text", "date", "timestamp", "timestamptz", "interval"]
# Aggregates whose state grows with their input. `$order` leaves no ties.
COLLECTING = _list("""
    array_agg($small ORDER BY $order); string_agg($text, $separator ORDER BY $order)
    sum($interval)
""")

# Window functions for which rows that tie in the ordering are alike, and those that tell them
# apart. Aggregates are of the first sort unless their frame counts rows.
RANKS = _list("rank(); dense_rank(); percent_rank(); cume_dist()")
POSITIONS = _list("""
    row_number(); ntile($index); lag($T); lead($T, $index); lag($int, 1, 0); first_value($T)
    last_value($T); nth_value($T, $index)
""")
PEER_FRAMES = _list("""
    RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW
    RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING; GROUPS BETWEEN 1 PRECEDING AND 1 FOLLOWING
""")
ROW_FRAMES = _list("""
    ROWS UNBOUNDED PRECEDING; ROWS BETWEEN 2 PRECEDING AND CURRENT ROW
    ROWS BETWEEN 1 FOLLOWING AND 2 FOLLOWING; ROWS BETWEEN 3 PRECEDING AND 1 PRECEDING
    ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING
""")
# Frames that are a distance in the value of the ordering, by its kind.
VALUE_FRAMES = {
    "small": "RANGE BETWEEN 1 PRECEDING AND 1 FOLLOWING",
    "numeric": "RANGE BETWEEN 1.5 PRECEDING AND CURRENT ROW",
    "timestamp": "RANGE BETWEEN INTERVAL '30 days' PRECEDING AND CURRENT ROW",
}

# Further aggregates that need all values of their group, by the kind of their result.
DOCUMENTS = {
    "value": COLLECTING
    + _list("""
        jsonb_agg($json ORDER BY $order); to_jsonb(array_agg($json ORDER BY $order))
        jsonb_agg(jsonb_build_object('k', $small, 's', $text::text) ORDER BY $order)
        array_agg(DISTINCT a.k ORDER BY a.k); array_agg(a.k ORDER BY a.k DESC)
        percentile_disc(0.3) WITHIN GROUP (ORDER BY $int); count(DISTINCT a.j)
    """),
    "approx": ["percentile_cont(0.123456789) WITHIN GROUP (ORDER BY $int)"],
}
CALLS = _list("""
    clamped($int, $small); clamped(most => $int, value => namesakes(a.k)); label($text)
    label($text, $int); namesakes($small)
""")
EXCLUDING = _list("""
    , a.id ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING EXCLUDE CURRENT ROW
    GROUPS BETWEEN 1 PRECEDING AND 1 FOLLOWING EXCLUDE TIES; RANGE UNBOUNDED PRECEDING EXCLUDE GROUP
""")
