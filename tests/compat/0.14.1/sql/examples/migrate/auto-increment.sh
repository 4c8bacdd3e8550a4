#!/usr/bin/env bash
# Moves a MySQL AUTO_INCREMENT column to a Highwater sequence while its writers run. See docs/guide/migrate.md.
#
# Each run reads its state from the shards and the cluster:
# - The sequence NAME.bands is the plan. Its values are the first ids of the bands, so no band is given twice.
# - The plan's max_lease is the highest number of shards that `begin` has listed. A restore of the cluster raises
#   every mark, but changes no setting.
# - A shard's triggers state its band and the extent of all bands, in the same words as those of band.sql.
#   They also name the sequence.
#
# The gap begins well above every counter, and a shard gets a band only if its locked counter is still below the gap.
# So no mark has to travel from a shard to the cluster, and an interrupted run loses at most a spare band.
set -euo pipefail

usage() {
    cat <<'END'
Usage: auto-increment.sh STEP [OPTION]... TABLE SHARD...

Steps, in their order:
  begin   Give a band to each shard that needs one, and create the sequence
  check   Fail if ids could repeat, or if a band or the gap is 80% full
  reject  Make inserts without an id fail (`allow` undoes this step)
  finish  Let the sequence continue above the bands
  retire  Remove AUTO_INCREMENT from the column, and drop the triggers

List every shard in every step, as HOST[:PORT]/DATABASE. The mysql client takes
the user and the password from ~/.my.cnf. To give a shard an option file of its
own, write FILE.cnf/DATABASE.

Options:
  --dry-run         Show the changes without making them
  --shards N        Number of shards; the first `begin` requires it
  --band-size N     Ids per band [default: chosen by the first `begin`]
  --sequence NAME   Name of the sequence [default: TABLE]
  --removed N       Number of shards that no longer exist
  --accept-repeats  Let `begin` or `finish` continue if ids may have repeated
  --triggers-only   Let `retire` print the change of the column, not make it

MYSQL names the client [default: mysql]. HIGHWATER_URL and HIGHWATER_TOKEN_FILE
select the cluster. Exit codes: 0 success, 1 failure, 2 usage.
END
}

# The shell's largest number. Higher numbers are read as this one, and the bands must end below it.
readonly NUMBER_MAX=9223372036854775807
# Above this id, a sequence's ids are strings in JSON.
readonly JSON_MAX=9007199254740991
# Other queries on the table queue behind a statement that waits for its lock. Seconds.
readonly LOCK_TIMEOUT=5
# The server's error code ER_TRG_DOES_NOT_EXIST.
readonly NO_SUCH_TRIGGER=1360
# A copy has the triggers of its original, so only the operator can tell them apart.
readonly REHEARSAL="a copy of the shards needs a separate cluster, or it would finish the real migration: see \"Rehearse with copies\" in docs/guide/migrate.md"
readonly PAUSE='use the recipe "AUTO_INCREMENT with a pause" in docs/reference/import.md'

# fail MESSAGE [CODE]
fail() {
    echo "auto-increment.sh: $1" >&2
    exit "${2:-1}"
}

warn() { echo "warning: $1" >&2; }

# assign VARIABLE NUMBER: assigns a decimal number, or NUMBER_MAX if that is lower.
assign() {
    # A higher number of 19 digits overflows to a negative one.
    : $(($1 = ${#2} > ${#NUMBER_MAX} || $2 < 0 ? NUMBER_MAX : $2))
}

# raise VARIABLE NUMBER and lower VARIABLE NUMBER: keep the higher or the lower of the two.
raise() { : $(($1 = $1 > $2 ? $1 : $2)); }
lower() { : $(($1 = $1 < $2 ? $1 : $2)); }

# Quotes an SQL identifier.
identifier() {
    local tick='`'
    printf '%s' "$tick${1//$tick/$tick$tick}$tick"
}

# Quotes an SQL string.
string() {
    local quote="'" text=${1//\\/\\\\}
    printf '%s' "$quote${text//$quote/$quote$quote}$quote"
}

# Prints a statement that fails unless a condition holds. Only a stored program can raise an error, so the statement
# assigns an invalid value that states the cause.
assertion() { echo "SET SESSION sql_mode = IF($1, @@sql_mode, '$2') //"; }

# query SHARD SQL: runs statements that end with // on the shard with this index, and stops at the first error.
query() {
    local server=${shards[$1]%/*} database=${shards[$1]##*/} address
    if [[ $server == *.cnf ]]; then
        address=("--defaults-file=$server")
    elif [[ $server =~ ^([^:]+):([0-9]+)$ ]]; then
        address=(-h "${BASH_REMATCH[1]}" -P "${BASH_REMATCH[2]}" --protocol=tcp)
    else
        address=(-h "$server")
    fi
    # The flags override an option file. MySQL 8 would report a cached counter, and the SQL mode affects quoting.
    "${MYSQL:-mysql}" "${address[@]}" "--database=$database" --batch --raw --skip-column-names --skip-table \
        --skip-vertical --skip-html --skip-xml --skip-show-warnings \
        --skip-force --skip-reconnect --default-character-set=utf8mb4 <<END
DELIMITER //
SET SESSION sql_mode = 'NO_ENGINE_SUBSTITUTION', sql_quote_show_create = 1, lock_wait_timeout = $LOCK_TIMEOUT
  /*!80000 , information_schema_stats_expiry = 0 */ //
$2
END
}

# sql SHARD SQL: runs a query that must succeed.
sql() {
    query "$@" || fail "${shards[$1]}: a statement failed; fix the cause, and run the same command again"
}

# change SHARD SUMMARY SQL: changes a shard, and prints the summary.
change() {
    [[ -n $dry_run ]] || sql "$1" "$3"
    echo "${shards[$1]}: $2"
}

# Runs a highwater command, and shows its output only if it fails.
change_cluster() {
    local output
    [[ -z $dry_run ]] || return 0
    output=$(highwater "$@" 2>&1) || fail "\`highwater $*\` failed; fix the cause, and run the same command again"$'\n'"$output"
}

# Prints a sequence as JSON, or nothing if it does not exist.
show() {
    local json code=0
    json=$(highwater sequence show "$1" --json 2>&1) || code=$?
    case $code in
    0) echo "$json" ;;
    3) ;;
    *) fail "cannot read the sequence $1: $json" ;;
    esac
}

# read_field VARIABLE JSON NAME: assigns a number of a sequence, or 0 if it has none.
read_field() {
    local pattern="\"$3\":\"?([0-9]+)"
    if [[ $2 =~ $pattern ]]; then assign "$1" "${BASH_REMATCH[1]}"; else assign "$1" 0; fi
}

# Prints the quoted name of the trigger with this suffix.
trigger() { identifier "${prefix}_$1"; }

# Fails if a shard has one of the triggers, but hides it. information_schema omits the triggers of a table on which
# the user lacks the TRIGGER privilege, whereas SHOW CREATE TRIGGER has different errors for hidden and missing ones.
require_visible_triggers() {
    local suffix output
    for suffix in explicit_id require_id; do
        output=$(query "$1" "SHOW CREATE TRIGGER $(trigger "$suffix") //" 2>&1) || [[ $output == *"ERROR $NO_SUCH_TRIGGER "* ]] ||
            fail "${shards[$1]}: cannot read the triggers: grant the user the TRIGGER privilege on $table"$'\n'"${output##*$'\n'}"
    done
}

# Reads a shard into these arrays. A number is 0 if the shard lacks its source.
#   key                           The quoted AUTO_INCREMENT column, which is empty once it is retired
#   id_column, type_max           That column, or else the only integer column that is primary or unique, and its limit
#   version                       The server's version
#   counter, stride               The table's counter, and the server's auto_increment_increment
#   stored, stored_below          The highest stored id, and the highest one below the bands
#   band_first, band_last         The shard's band
#   extent_first, extent_last     The ids of all bands
#   rejects                       Whether the shard has the trigger that rejects inserts without an id
read_shard() {
    local i=$1 row writable next explicit generated type column range='BETWEEN ([0-9]+) AND ([0-9]+)'
    local owner="DO 'sequence ([^']+)'"
    local this_table="table_schema = DATABASE() AND table_name = $table_text"
    local body="SELECT REPLACE(REPLACE(REPLACE(action_statement, '\n', ' '), '\r', ' '), '\t', ' ') FROM information_schema.triggers
      WHERE trigger_schema = DATABASE() AND event_object_table = $table_text AND trigger_name = $prefix_text"
    # SQL joins adjacent strings, so a suffix completes the trigger's name.
    # The upper bits of UUID_SHORT() are the server's start time, which tells copies of a machine apart.
    row=$(sql "$i" "SELECT HEX(CONCAT_WS(' ', @@hostname, @@port, @@datadir, @@server_id, UUID_SHORT() >> 24, DATABASE())),
        @@version, @@read_only IN ('0', 'OFF'), @@auto_increment_increment, COALESCE(engine, 'none'), COALESCE(auto_increment, 1),
        ($body '_explicit_id'), ($body '_generated_id'), ($body '_require_id') IS NOT NULL,
        (SELECT CONCAT(column_type, '\t', column_name) FROM information_schema.columns
          WHERE $this_table AND extra LIKE '%auto_increment%')
      FROM information_schema.tables WHERE $this_table //")
    [[ -n $row ]] || fail "${shards[i]} has no table $table, or the user has no privilege on it"
    # No flag overrides verbose.
    [[ $row =~ ^[0-9A-F]+$'\t' ]] || fail "${shards[i]}: cannot parse the client's output: remove verbose and other output options from its option file"
    IFS=$'\t' read -r "identity[i]" "version[i]" writable "stride[i]" "engine[i]" next explicit generated "rejects[i]" type column <<<"$row"
    ((writable)) || fail "${shards[i]} is read-only: list each shard's primary, and no replica"
    [[ $explicit != NULL ]] || ((rejects[i])) || require_visible_triggers "$i"

    if [[ $explicit =~ $owner && ${BASH_REMATCH[1]} != "$name" ]]; then
        fail "${shards[i]} has a band of the sequence ${BASH_REMATCH[1]}, and not of $name: $REHEARSAL; only if this is the real shard, pass --sequence $(printf %q "${BASH_REMATCH[1]}")"
    fi

    extent_first[i]=0 extent_last[i]=0 band_first[i]=0 band_last[i]=0
    if [[ $explicit =~ $range ]]; then
        assign "extent_first[i]" "${BASH_REMATCH[1]}"
        assign "extent_last[i]" "${BASH_REMATCH[2]}"
    fi
    if [[ $generated =~ $range ]]; then
        assign "band_first[i]" "${BASH_REMATCH[1]}"
        assign "band_last[i]" "${BASH_REMATCH[2]}"
    fi

    assign "counter[i]" "$next"
    key[i]='' id_column[i]='' type_max[i]=$NUMBER_MAX stored[i]=0 stored_below[i]=0
    if [[ -n $column ]]; then
        key[i]=$(identifier "$column")
    else
        row=$(sql "$i" "SELECT MIN(column_type), MIN(column_name) FROM information_schema.columns
          WHERE $this_table AND column_key IN ('PRI', 'UNI')
            AND data_type IN ('tinyint', 'smallint', 'mediumint', 'int', 'bigint') HAVING COUNT(*) = 1 //")
        if [[ -z $row ]]; then
            warn "${shards[i]}: cannot tell which column holds the ids, so they are not compared with the mark of $name"
            return
        fi
        IFS=$'\t' read -r type column <<<"$row"
    fi
    column=$(identifier "$column")
    id_column[i]=$column
    type_max[i]=$(type_limit "$type")
    row=$(sql "$i" "SELECT COALESCE((SELECT MAX($column) FROM $table_name WHERE $column > 0), 0),
      COALESCE((SELECT MAX($column) FROM $table_name WHERE $column > 0 AND $column < ${extent_first[i]}), 0) //")
    assign "stored[i]" "${row%$'\t'*}"
    assign "stored_below[i]" "${row#*$'\t'}"
}

# Prints the highest id of a column type, or NUMBER_MAX if that is lower.
type_limit() {
    local bits
    case $1 in
    tinyint*) bits=7 ;;
    smallint*) bits=15 ;;
    mediumint*) bits=23 ;;
    int*) bits=31 ;;
    bigint*) echo "$NUMBER_MAX" && return ;;
    *) fail "the AUTO_INCREMENT column has the type $1: change it to an integer type" ;;
    esac
    [[ $1 != *unsigned* ]] || bits=$((bits + 1))
    echo $(((1 << bits) - 1))
}

# Sets intruder[SHARD] to another shard that stores an id which this shard would still generate. A shard that got
# its band late may have had such ids all along.
find_intruders() {
    local i j queries invaded
    intruder=()
    for j in "${!shards[@]}"; do
        queries=''
        for i in "${!shards[@]}"; do
            ((i != j && stored[j] >= counter[i] && band_last[i] >= counter[i] && counter[i] >= band_first[i])) || continue
            queries+="SELECT $i FROM $table_name WHERE ${id_column[j]} BETWEEN ${counter[i]} AND ${band_last[i]} LIMIT 1 // "
        done
        [[ -n $queries ]] || continue
        invaded=$(sql "$j" "$queries")
        for i in $invaded; do intruder[i]=${shards[j]}; done
    done
}

# Fails if the plan is that of other shards. One shard with a band vouches for the list, because a new or rewound
# shard looks like any other database. No shard needs a band before begin has created the sequence, or after finish.
require_own_plan() {
    local i
    [[ -n $plan && -n $sequence ]] || return 0
    ! is_finished || return 0
    ((removed < known_shards)) || return 0
    for i in "${!shards[@]}"; do
        ((extent_first[i] != bands_first || extent_last[i] != plan_last)) || return 0
    done
    fail "the migration of $name has begun, but no listed shard has one of its bands: check HIGHWATER_URL, and list every shard; for another application's table, choose another name with --sequence; for a rehearsal, use a separate cluster; only if every shard of that migration was rewound, replaced or retired, pass --removed $known_shards"
}

# Sets plan_last, the end of the plan's bands. That is its maximum, unless an operator has changed the maximum, which
# cannot always be undone. The sequence's start still gives the end, because the gap is half as large as the bands.
find_plan_end() {
    local i gap=$((bands_first - sequence_start))
    plan_last=$plan_max
    [[ -n $plan ]] || return 0
    if [[ -n $sequence ]]; then
        # begin gives the gap 1 band per shard plus 1. Any other start is that of a sequence which it has not created.
        ((gap > 0 && gap % plan_size == 0 && gap / plan_size <= known_shards + 1)) || return 0
        plan_last=$((bands_first + 2 * gap - 1))
        return
    fi
    for i in "${!shards[@]}"; do
        ((extent_first[i] != bands_first || extent_last[i] == plan_max)) ||
            fail "the maximum of $name.bands is $plan_max, but ${shards[i]} expects ${extent_last[i]}: check HIGHWATER_URL and --sequence; if the maximum was changed, set it back, or see \"Abandon a migration\" in docs/guide/migrate.md"
    done
}

# Reads the shards, and then the cluster, so that the sequence's mark covers every id that was read.
read_state() {
    local i j
    column_max=$NUMBER_MAX highest=0
    for i in "${!shards[@]}"; do
        read_shard "$i"
        for ((j = 0; j < i; j++)); do
            [[ ${identity[i]} != "${identity[j]}" ]] || fail "${shards[j]} and ${shards[i]} are the same database: list it once"
        done
        lower column_max "${type_max[i]}"
        raise highest "${stored[i]}"
        raise highest $((counter[i] - 1))
    done
    find_intruders

    plan=$(show "$name.bands")
    sequence=$(show "$name")
    [[ $sequence != *'"retired":true'* ]] || fail "the sequence $name is retired: choose another name with --sequence"
    read_field sequence_start "$sequence" start
    read_field sequence_max "$sequence" max_value
    read_field mark "$sequence" high
    raise mark $((sequence_start - 1))

    read_field plan_size "$plan" increment
    read_field plan_max "$plan" max_value
    read_field latest_band "$plan" high
    read_field next_band "$plan" next
    read_field bands_first "$plan" start
    read_field known_shards "$plan" max_lease
    find_plan_end
    bands_last=$plan_last
    # Bands from band.sql have no plan in the cluster, and their shards may disagree.
    for i in "${!shards[@]}"; do
        ((bands_first > 0)) || bands_first=${extent_first[i]}
        raise bands_last "${extent_last[i]}"
        raise bands_last "${band_last[i]}"
    done

    require_own_plan
    ((${#shards[@]} + removed >= known_shards)) ||
        fail "$table has $known_shards shards, but the command lists ${#shards[@]}: list every shard, or pass --removed N if N of them no longer exist"
}

# A restore of the cluster can raise the mark above the bands, but it leaves the maximum at the end of the gap.
is_finished() { ((mark >= bands_last && sequence_max > bands_last)); }
has_band() { ((band_first[$1] > 0 && extent_first[$1] > 0)); }
generates_ids() { [[ -n ${key[$1]} ]] && ((!rejects[$1])); }

# The gap is half as large as all bands together.
gap_size() { echo $(((bands_last - bands_first + 1) / 2)); }

# Prints why a shard's ids could repeat, if they could.
hazard() {
    local i=$1 j
    [[ -n ${key[i]} ]] || return 0
    if ! has_band "$i"; then
        echo "has no band, because it was left out or rewound, or because begin was interrupted"
        return
    fi
    if ((extent_first[i] != bands_first || extent_last[i] != bands_last)); then
        echo "expects the bands from ${extent_first[i]} to ${extent_last[i]}, and not from $bands_first to $bands_last"
        return
    fi
    # Of the shards that share a band, the one with the highest counter can keep it.
    for j in "${!shards[@]}"; do
        ((band_first[i] <= band_last[j] && band_first[j] <= band_last[i])) || continue
        if ((counter[j] > counter[i] || (counter[j] == counter[i] && j < i))); then
            echo "has a band that overlaps that of ${shards[j]}, so ids may have repeated"
            return
        fi
    done
    if [[ -n ${intruder[i]:-} ]]; then
        echo "has a band in which ${intruder[i]} stores ids, so ids may have repeated"
        return
    fi
    if [[ -n $plan ]] && ((band_first[i] > latest_band)); then
        echo "has a band that $name.bands has not granted"
    fi
}

# Prints why a shard needs a new band, if it does.
need() {
    local i=$1 reason
    reason=$(hazard "$i")
    if [[ -n $reason ]]; then
        echo "$reason"
    elif ! generates_ids "$i"; then
        return
    elif ((counter[i] < band_first[i])); then
        echo "has a counter that was rewound to ${counter[i]}, below its band"
    elif ((band_last[i] - counter[i] < (band_last[i] - band_first[i]) / 5)); then
        echo "has used over 80% of its band"
    fi
}

# After finish, warns of each shard that may have generated the sequence's ids. Every step does so, because the shard
# looks like any other once it rejects inserts without an id.
warn_of_repeats() {
    local i
    is_finished || return 0
    # An earlier run with this option has removed the bands on purpose.
    [[ -z $triggers_only ]] || return 0
    for i in "${!shards[@]}"; do
        if generates_ids "$i" && ! has_band "$i" && ((counter[i] > sequence_start)); then
            warn "${shards[i]} has no band, so ids may have repeated if a writer has omitted the id there: in that case, after reject, run check until it passes, restart the writers, and search for duplicates from $sequence_start on"
        fi
    done
}

require_sequence() {
    [[ -n $sequence ]] && return
    [[ -n $plan ]] || ((bands_last == 0)) ||
        fail "the shards have bands, but the cluster has no sequence $name: $REHEARSAL; for the real shards, check HIGHWATER_URL and --sequence; if the bands are from band.sql, pass the output of every shard to \`highwater sequence import\`"
    fail "the sequence $name does not exist: check HIGHWATER_URL and --sequence, or run begin"
}

require_rejection() {
    ! generates_ids "$1" || fail "${shards[$1]} still accepts inserts without an id: move every writer, and run reject"
}

# require_mark ID...: takes one id per shard. It reports the highest, so that one advance covers all shards.
require_mark() {
    local ids=("$@") i top=0
    for i in "${!ids[@]}"; do ((ids[i] <= ids[top])) || top=$i; done
    ((ids[top] <= mark)) ||
        fail "${shards[top]} stores the id ${ids[top]}, which $name has not granted, so ids may repeat: run \`highwater sequence advance $name ${ids[top]} --yes\`, restart the writers that have moved, and search for duplicates"
}

# A trigger runs as the account that created it, and fails every insert if that account no longer exists.
require_definers() {
    local foreign definers definer account
    foreign="SELECT DISTINCT definer FROM information_schema.triggers
      WHERE trigger_schema = DATABASE() AND event_object_table = $table_text
        AND trigger_name IN ($prefix_text '_explicit_id', $prefix_text '_generated_id', $prefix_text '_require_id')
        AND HEX(definer) <> HEX(CURRENT_USER())"
    definers=$(sql "$1" "$foreign //")
    [[ -n $definers ]] || return 0
    if ! definer=$(query "$1" "$foreign AND HEX(definer) NOT IN (SELECT HEX(CONCAT(user, '@', host)) FROM mysql.user) LIMIT 1 //" 2>/dev/null); then
        warn "${shards[$1]}: cannot tell whether the triggers' account ${definers//$'\n'/, } still exists: grant the user SELECT (user, host) ON mysql.user"
        return
    fi
    [[ -n $definer ]] || return 0
    account=$(string "${definer%@*}")@$(string "${definer##*@}")
    fail "${shards[$1]}: every insert fails, because the triggers' account no longer exists; to recreate it without a login, run: CREATE USER $account ACCOUNT LOCK; GRANT SELECT, TRIGGER ON $(identifier "${shards[$1]##*/}").$table_name TO $account"
}

# A band on a replica would leave its primary without one.
require_primary() {
    local status
    status=$(query "$1" "SHOW REPLICA STATUS //" 2>/dev/null || query "$1" "SHOW SLAVE STATUS //" 2>/dev/null) ||
        fail "${shards[$1]}: cannot tell whether it is a replica: grant the user REPLICATION CLIENT, or SLAVE MONITOR on MariaDB"
    [[ $status != *$'\tYes\t'* ]] ||
        fail "${shards[$1]} is a replica: list its primary instead; if it is the only writer of a pair of primaries, run STOP REPLICA on it until begin has succeeded"
}

# Prints why a first trigger would make a shard's inserts fail, and the fix, if it would. An insert that omits an
# ENUM NOT NULL column without a default gets the first value, but MariaDB rejects it once the table has a BEFORE trigger.
enum_conflict() {
    local clauses
    [[ ${version[$1]} == *MariaDB* ]] || return 0
    clauses=$(sql "$1" "SELECT CONCAT('ALTER ', tick, REPLACE(column_name, tick, REPEAT(tick, 2)), tick,
        ' SET DEFAULT ', REGEXP_SUBSTR(column_type, '''([^'']|'''')*'''))
      FROM information_schema.columns, (SELECT '\`' AS tick) AS quoting
      WHERE table_schema = DATABASE() AND table_name = $table_text
        AND data_type = 'enum' AND is_nullable = 'NO' AND column_default IS NULL
        AND NOT EXISTS (SELECT 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE()
          AND event_object_table = $table_text AND action_timing = 'BEFORE' AND event_manipulation = 'INSERT')
      ORDER BY ordinal_position //") || exit
    [[ -z $clauses ]] ||
        echo "${shards[$1]}: with a trigger, MariaDB rejects inserts that omit an ENUM NOT NULL column without a default; to keep the value that they get without one, run: ALTER TABLE $table_name ${clauses//$'\n'/, }"
}

# Prints the highest id of the sequence. Ids stay numbers in JSON, unless they are already near the limit for that.
final_max() {
    if (($1 < JSON_MAX / 2 && column_max > JSON_MAX)); then echo "$JSON_MAX"; else echo "$column_max"; fi
}

# Lays out these parts above the counters, in units of one band: up to 2 for the counters to grow until the shards
# have their bands, the gap, and 2 bands per shard plus 2.
choose_plan() {
    local count=$((2 * ${#shards[@]} + 2)) i widest=1 room units zeros
    units=$((2 + count / 2 + count))
    room=$(($(final_max "$highest") - highest))
    for i in "${!shards[@]}"; do raise widest "${stride[i]}"; done
    if [[ -z $band_size ]]; then
        # A band holds the table's whole past, and at least 10 million rows. The plan takes at most 25% of the unused ids.
        band_size=$highest
        raise band_size $((10000000 * widest))
        lower band_size $((room / 4 / units))
        ((band_size / widest >= 1000)) || fail "the column has too few unused ids below 2^63 for bands: pass a --band-size, or $PAUSE"
        zeros=${band_size:1}
        band_size=${band_size:0:1}${zeros//?/0}
    fi
    ((band_size < room / units)) || fail "$units times the band size does not fit the column's $room unused ids: pass a lower --band-size, or $PAUSE"
    ((band_size / widest >= 10)) || fail "a band must hold 10 rows: pass a --band-size of at least $((10 * widest))"
    bands_first=$(((highest / band_size + 2 + count / 2) * band_size))
    bands_last=$((bands_first + count * band_size - 1))
    next_band=$bands_first
}

# Checks the cluster's plan, or chooses a new one.
load_plan() {
    if [[ -n $plan ]]; then
        ((${band_size:-$plan_size} == plan_size)) || fail "the bands of $name have $plan_size ids each, which cannot change: omit --band-size"
        band_size=$plan_size
        ((bands_last == plan_last)) || fail "a shard has bands outside the plan $name.bands: check HIGHWATER_URL and --sequence"
        [[ -z $sequence ]] || ((sequence_start == bands_first - $(gap_size))) ||
            fail "the sequence $name was not created by begin, so its ids may repeat: stop its clients, and $PAUSE"
        return
    fi
    [[ -z $sequence ]] || fail "the sequence $name already exists: choose another name with --sequence"
    [[ -n $shard_count ]] || fail "the first begin needs the number of shards: count them, and pass --shards N" 2
    choose_plan
}

# Leases the bands that shards got after the backup of a restored cluster. An advance would also skip spare bands
# while the restore is pending.
catch_up_plan() {
    local first
    for first in "${band_first[@]}"; do
        while ((next_band > 0 && next_band <= first)); do
            change_cluster next "$name.bands"
            latest_band=$next_band
            next_band=$((next_band + band_size))
        done
    done
}

# Sets ceiling[SHARD], the highest counter with which the shard has provably generated no id of the gap or of
# another shard's band. Fails if the counter is higher.
admit() {
    local i=$1
    [[ ${engine[i]} == InnoDB ]] || fail "${shards[i]}: $table must use InnoDB, because other engines keep a rejected row: $PAUSE"
    ((bands_last <= type_max[i])) || fail "${shards[i]}: the column cannot store the bands, which end at $bands_last: widen it"
    ((extent_first[i] == 0 || (extent_first[i] == bands_first && extent_last[i] == bands_last))) ||
        fail "${shards[i]} has a band from another plan: check HIGHWATER_URL and --sequence"
    require_primary "$i"

    ceiling[i]=$gap_first
    # The triggers have confined the counter, or an interrupted run has moved it to a band.
    if has_band "$i" || ((extent_first[i] > 0 && counter[i] >= bands_first)); then
        ceiling[i]=$NUMBER_MAX
    elif ((counter[i] > gap_first)); then
        [[ -n $accept_repeats ]] ||
            fail "${shards[i]} has no band, and its counter ${counter[i]} has reached the gap, so ids may have repeated if a writer has moved: run begin with --accept-repeats, restart the writers that have moved, and search for duplicates from $gap_first on"
        # The counter keeps rising until the table is locked.
        ceiling[i]=$((counter[i] + band_size / 10))
    fi
}

create_sequence() { change_cluster sequence create "$name" --start "$gap_first" --max-value $((bands_first - 1)); }

give_band() {
    local i=$1 first=$next_band last id=${key[$1]} is_generated guard=''
    is_generated=@$(identifier "${prefix}_id_is_generated")
    if [[ -z $dry_run ]]; then
        # A blocked table or a missing privilege must not cost a band. MySQL may also let a user drop the trigger of
        # an earlier band, but not create its replacement.
        sql "$i" "LOCK TABLES $table_name WRITE //
          DROP TRIGGER IF EXISTS $(trigger probe) //
          CREATE TRIGGER $(trigger probe) AFTER INSERT ON $table_name FOR EACH ROW DO 0 //
          DROP TRIGGER $(trigger probe) //"
        first=$(highwater next "$name.bands") || fail "cannot lease a band; fix the cause, and run the same command again"
        # A raised maximum no longer stops the plan at the end of the bands.
        ((first < bands_last)) || fail "another run has taken the last spare band: run the same command again"
    fi
    last=$((first + band_size - 1))
    next_band=$((last + 1))

    # Only a BEFORE trigger can see that a row has no id, and only an AFTER trigger can see the generated id.
    # REPLACE and ON DUPLICATE KEY UPDATE name the id of an existing row.
    ((extent_first[i] > 0)) || guard="CREATE TRIGGER $(trigger explicit_id) BEFORE INSERT ON $table_name FOR EACH ROW
      BEGIN
        DO 'sequence $name';
        SET $is_generated = COALESCE(NEW.$id, 0) = 0;
        IF NEW.$id BETWEEN $bands_first AND $bands_last THEN
          IF NOT EXISTS (SELECT 1 FROM $table_name WHERE $id = NEW.$id) THEN
            SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'the explicit id is in a band';
          END IF;
        END IF;
      END //"
    change "$i" "band $first to $last" "LOCK TABLES $table_name WRITE //
      SELECT COALESCE(auto_increment, 1) INTO @counter
        FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = $table_text //
      SELECT COALESCE(MAX($id), 0) INTO @stored FROM $table_name //
      $(assertion "@counter <= ${ceiling[i]} AND @stored < ${ceiling[i]}" "the counter has reached the gap")
      $(assertion "@stored < $first" "the table has an id above the new band")
      $guard
      ALTER TABLE $table_name AUTO_INCREMENT = $first //
      DROP TRIGGER IF EXISTS $(trigger generated_id) //
      CREATE TRIGGER $(trigger generated_id) AFTER INSERT ON $table_name FOR EACH ROW
      IF $is_generated AND NEW.$id NOT BETWEEN $first AND $last THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'the generated id is outside the band of this shard';
      END IF //"
}

step_begin() {
    local i reason fix conflict conflicts='' needy='' count=0
    if ((bands_last > 0)) && is_finished; then
        for i in "${!shards[@]}"; do
            ! generates_ids "$i" ||
                fail "$name is already above its bands, but ${shards[i]} generates ids: if the sequence is from a rehearsal or another application, choose another name with --sequence; otherwise run reject"
        done
        step_check
        return
    fi
    # Only the operator knows which bands band.sql has given out, so those shards get none from this script.
    if [[ -z $plan ]] && ((bands_last > 0)); then
        step_check
        return
    fi

    for i in "${!shards[@]}"; do
        [[ -n ${key[i]} ]] || fail "${shards[i]}: $table has no AUTO_INCREMENT column"
    done
    load_plan
    catch_up_plan
    gap_first=$((bands_first - $(gap_size)))
    for i in "${!shards[@]}"; do
        reason=$(need "$i")
        [[ -n $reason ]] || continue
        admit "$i"
        if ((next_band == 0 || next_band + count * band_size >= bands_last || stored[i] >= next_band)); then
            fix='move every writer, and run reject and finish'
            # A writer that moves before finish takes ids from the gap, which this shard may store or generate.
            has_band "$i" || fix='stop every writer, run reject, run finish with --accept-repeats, and only then start the writers with a client'
            fail "${shards[i]} $reason, and no spare band is left above its ids: $fix; if $name is from a rehearsal, choose another name with --sequence"
        fi
        ! has_band "$i" || echo "${shards[i]} $reason"
        conflict=$(enum_conflict "$i")
        conflicts+=${conflict:+$'\n'$conflict}
        needy+=" $i"
        count=$((count + 1))
    done
    [[ -z $conflicts ]] || fail "the triggers would make inserts fail: run these statements, and then the same command again$conflicts"

    echo "highest id: $highest"
    echo "gap: $gap_first to $((bands_first - 1))"
    echo "bands: $bands_first to $bands_last"
    if [[ -z $plan ]]; then
        change_cluster sequence create "$name.bands" --start "$bands_first" --increment "$band_size" --max-value "$bands_last" --max-lease "${#shards[@]}"
    elif ((${#shards[@]} > known_shards)); then
        change_cluster sequence alter "$name.bands" --max-lease "${#shards[@]}"
    fi
    for i in $needy; do
        if ((ceiling[i] > gap_first && counter[i] < bands_first)) && ! has_band "$i"; then
            [[ -n $sequence ]] || create_sequence
            lower "ceiling[i]" $((bands_first - 1))
            change_cluster sequence advance "$name" "${ceiling[i]}" --yes
        fi
        give_band "$i"
    done
    # The sequence comes last, so that no writer can lease before every shard has a band.
    [[ -n $sequence ]] || create_sequence
    [[ -z $dry_run ]] || return 0
    read_state
    step_check
}

step_check() {
    local i reason fix='run begin' failed=''
    require_sequence
    for i in "${!shards[@]}"; do require_definers "$i"; done
    if is_finished; then
        for i in "${!shards[@]}"; do require_rejection "$i"; done
        require_mark "${stored[@]}"
        echo "ok: only $name generates ids"
        return
    fi

    if [[ -z $plan ]]; then
        warn "the bands are from band.sql, so this script cannot tell whether every shard is listed"
        fix='give it an unused band with band.sql, as under "Bands from band.sql" in docs/guide/migrate.md; or move every writer, and run reject and finish'
    fi
    for i in "${!shards[@]}"; do
        reason=$(need "$i")
        [[ -z $reason ]] || { echo "auto-increment.sh: ${shards[i]} $reason: $fix" >&2 && failed=yes; }
    done
    [[ -z $failed ]] || exit 1
    for i in "${!shards[@]}"; do
        [[ -n ${key[i]} ]] || fail "${shards[i]} has no AUTO_INCREMENT column, but $name is still in its gap: check HIGHWATER_URL, or run finish"
    done
    require_mark "${stored_below[@]}"

    ((sequence_max < bands_first)) ||
        fail "the maximum of $name is above the gap, so it could grant the ids of the bands: move every writer, and run reject and finish"
    local left=$((bands_first - 1 - mark)) size=$((bands_first - sequence_start))
    raise left 0
    # An imported sequence starts at 1, far below its gap.
    lower size "$(gap_size)"
    ((left >= size / 5)) || fail "the gap has only $left ids left: move every writer, and run reject and finish"
    echo "ok: every listed shard has its own band, and the gap has $left ids left"
}

step_reject() {
    local i conflict
    require_sequence
    for i in "${!shards[@]}"; do
        generates_ids "$i" || continue
        # A shard without a trigger can repeat ids, which is worse than a failed insert.
        conflict=$(enum_conflict "$i")
        [[ -z $conflict ]] || warn "$conflict"
        change "$i" "rejects inserts without an id" "CREATE TRIGGER $(trigger require_id) BEFORE INSERT ON $table_name FOR EACH ROW
          IF COALESCE(NEW.${key[i]}, 0) = 0 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'lease the id from Highwater'; END IF //"
    done
}

step_allow() {
    local i reason
    require_sequence
    ! is_finished || fail "$name is already above its bands, so the shards cannot generate ids again: move the writer"
    for i in "${!shards[@]}"; do
        reason=$(hazard "$i")
        [[ -z $reason ]] || fail "${shards[i]} $reason: run begin"
    done
    for i in "${!shards[@]}"; do
        change "$i" "accepts inserts without an id" "DROP TRIGGER IF EXISTS $(trigger require_id) //"
    done
}

step_finish() {
    local i reason last limit
    require_sequence
    for i in "${!shards[@]}"; do require_rejection "$i"; done
    if is_finished; then
        step_check
        return
    fi
    for i in "${!shards[@]}"; do
        reason=$(hazard "$i")
        [[ -z $reason || -n $accept_repeats ]] ||
            fail "${shards[i]} $reason: run finish with --accept-repeats, restart the writers, and search for duplicates"
    done

    last=$bands_last
    raise last "$highest"
    raise last "$mark"
    limit=$(final_max "$last")
    # The maximum may have been raised by hand, and it cannot come down from above JSON_MAX.
    ((sequence_max <= JSON_MAX)) || raise limit "$sequence_max"
    ((last < limit)) || fail "the column has no unused id below 2^63: widen it, or raise the maximum of $name and advance it above all ids"
    # A mark cannot exceed the maximum. Until the advance, the triggers reject any id that is granted from a band.
    change_cluster sequence alter "$name" --max-value "$limit" --allow-string-ids
    change_cluster sequence advance "$name" "$last" --yes
    echo "$name continues above $last, up to $limit"
}

# Prints the server's own definition of a shard's key, without AUTO_INCREMENT.
plain_definition() {
    local lines line
    lines=$(sql "$1" "SHOW CREATE TABLE $table_name //") || exit
    while IFS= read -r line; do
        [[ $line == "  ${key[$1]} "*" AUTO_INCREMENT"* ]] || continue
        line=${line#"  ${key[$1]} "}
        line=${line%,}
        printf '%s\n' "${key[$1]} ${line/ AUTO_INCREMENT/}"
        return
    done <<<"$lines"
    fail "${shards[$1]}: SHOW CREATE TABLE does not list ${key[$1]}: remove its AUTO_INCREMENT with ALTER TABLE, and run retire again"
}

# Without a strict SQL mode, an insert that omits a plain integer column stores 0.
require_strict_mode() {
    local mode
    mode=$(sql "$1" "SELECT @@GLOBAL.sql_mode //")
    [[ $mode == *STRICT_* ]] ||
        fail "${shards[$1]} has no strict sql_mode, so without AUTO_INCREMENT, an insert that omits the id would store the id 0 instead of failing: keep the triggers, or add STRICT_TRANS_TABLES to the server's sql_mode, reconnect the writers, and run retire again"
}

step_retire() {
    local i alter suffix drops=''
    require_sequence
    is_finished || fail "$name is not above its bands yet: run finish"
    for i in "${!shards[@]}"; do
        # An earlier run with --triggers-only has left the column and no trigger.
        [[ -n $triggers_only && ${extent_first[i]} == 0 ]] || require_rejection "$i"
        [[ -z ${key[i]} ]] || require_strict_mode "$i"
    done
    require_mark "${stored[@]}"

    for suffix in probe generated_id explicit_id require_id; do drops+="DROP TRIGGER IF EXISTS $(trigger "$suffix") // "; done
    for i in "${!shards[@]}"; do
        if [[ -n ${key[i]} ]]; then
            alter="ALTER TABLE $table_name MODIFY $(plain_definition "$i")"
            if [[ -n $triggers_only ]]; then
                echo "${shards[i]}: still needs $alter"
            else
                # The server refuses to modify a column that a foreign key references, even if its type stays.
                change "$i" "$alter" "SET SESSION foreign_key_checks = 0 // $alter //"
            fi
        fi
        change "$i" "has no triggers" "$drops"
    done
    # A plan that has granted most of its bands would be reported as a sequence near its end.
    [[ -z $plan || $plan == *'"retired":true'* ]] || change_cluster sequence retire "$name.bands"
}

step='' table='' shards=() name='' shard_count='' band_size='' removed=0 dry_run='' accept_repeats='' triggers_only=''
while (($# > 0)); do
    case $1 in
    --shards | --band-size | --removed)
        [[ ${2:-} =~ ^[1-9][0-9]{0,17}$ ]] || fail "$1 needs a positive number of up to 18 digits" 2
        case $1 in
        --shards) shard_count=$2 ;;
        --band-size) band_size=$2 ;;
        --removed) removed=$2 ;;
        esac
        shift
        ;;
    --sequence)
        [[ -n ${2:-} ]] || fail "$1 needs a name" 2
        name=$2
        shift
        ;;
    --dry-run) dry_run=yes ;;
    --accept-repeats) accept_repeats=yes ;;
    --triggers-only) triggers_only=yes ;;
    -h | --help) usage && exit ;;
    -*) fail "unknown option ${1%%=*}; see --help" 2 ;;
    *)
        if [[ -z $step ]]; then
            step=$1
        elif [[ -z $table ]]; then
            table=$1
        else
            [[ $1 == ?*/?* && $1 != */ ]] || fail "write each shard as HOST[:PORT]/DATABASE or FILE.cnf/DATABASE" 2
            shards+=("$1")
        fi
        ;;
    esac
    shift
done
[[ $step =~ ^(begin|check|reject|allow|finish|retire)$ ]] || fail "name a step: begin, check, reject, allow, finish or retire; see --help" 2
((${#shards[@]} > 0)) || fail "name the table and every shard; see --help" 2
((${shard_count:-${#shards[@]}} == ${#shards[@]})) || fail "--shards is $shard_count, but the command lists ${#shards[@]}: list every shard" 2
name=${name:-$table}
[[ $name =~ ^[A-Za-z0-9][A-Za-z0-9._:-]{0,120}$ ]] ||
    fail "$name is not a valid sequence name: pass --sequence with up to 121 letters, digits or ._:-" 2
command -v "${MYSQL:-mysql}" >/dev/null || fail "${MYSQL:-mysql} is missing: install the client, or set MYSQL to its name"
command -v highwater >/dev/null || fail "highwater is missing: add its directory to PATH"

table_name=$(identifier "$table")
table_text=$(string "$table")
# The names of triggers and variables have at most 64 characters.
prefix=$table
if (($(printf %s "$table" | wc -c) > 48)); then prefix=highwater_$(printf %s "$table" | cksum | cut -d ' ' -f 1); fi
prefix_text=$(string "$prefix")

identity=() version=() engine=() stride=() counter=() rejects=()
mark=0 sequence_start=0 sequence_max=0 plan_size=0 plan_max=0 latest_band=0 known_shards=0
[[ -z $dry_run ]] || echo "dry run: nothing is changed"
read_state
((plan_max == plan_last)) || warn "the maximum of $name.bands was changed to $plan_max, but the bands still end at $plan_last"
warn_of_repeats
"step_$step"
