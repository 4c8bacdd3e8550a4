# shellcheck shell=bash
# The clients with which scripts/train exercises the protocol listeners. They write each protocol's
# bytes themselves, so that a build needs no database client. Each leases REQUESTS ids.

REQUESTS=3000

# repeat FORMAT: prints a printf format without arguments REQUESTS times.
repeat() {
    # shellcheck disable=SC2046,SC2059 # `%.0s` consumes one number, so printf repeats the format.
    printf "$1%.0s" $(seq "$REQUESTS")
}

# exchange PORT: sends standard input, whose last message must close the connection.
exchange() (
    exec 3<>"/dev/tcp/127.0.0.1/$1"
    timeout 120 cat <&3 >/dev/null &
    cat >&3
    wait $!
)

# byte NUMBER: prints the escape sequence of one byte.
byte() {
    printf '\\x%02x' "$1"
}

# format_length FORMAT: prints the number of bytes that the format yields.
format_length() {
    printf %b "$1" | wc --bytes
}

# redis_command WORD…: prints the format of a command.
redis_command() {
    local word
    printf '*%d\\r\\n' $#
    for word in "$@"; do
        printf '$%d\\r\\n%s\\r\\n' "${#word}" "$word"
    done
}

# redis_calls PORT SEQUENCE: waits for each reply, as most clients do.
redis_calls() (
    local request call
    printf -v request %b "$(redis_command INCR "$2")"
    exec 3<>"/dev/tcp/127.0.0.1/$1"
    for ((call = 0; call < REQUESTS; call++)); do
        echo -n "$request" >&3
        read -r -t 60 -u 3
    done
)

# redis_pipeline PORT SEQUENCE
redis_pipeline() {
    { repeat "$(redis_command INCRBY "$2" 1)" && printf %b "$(redis_command QUIT)"; } | exchange "$1"
}

# postgres_message TYPE FORMAT: prints the format of a message that is shorter than 256 bytes.
postgres_message() {
    printf '%s\\x00\\x00\\x00%s%s' "$1" "$(byte $(($(format_length "$2") + 4)))" "$2"
}

# postgres_session PORT SETUP REQUEST
postgres_session() {
    local startup
    startup=$(postgres_message '' '\x00\x03\x00\x00user\x00app\x00\x00')
    { printf %b "$startup$2" && repeat "$3" && printf %b "$(postgres_message X '')"; } | exchange "$1"
}

# postgres_queries PORT SEQUENCE
postgres_queries() {
    postgres_session "$1" '' "$(postgres_message Q "SELECT nextval('$2')\\x00")"
}

# postgres_executions PORT SEQUENCE: runs a prepared statement.
postgres_executions() {
    local parse bind execute sync
    parse=$(postgres_message P "next\\x00SELECT nextval('$2')\\x00\\x00\\x00")
    bind=$(postgres_message B '\x00next\x00\x00\x00\x00\x00\x00\x00')
    execute=$(postgres_message E '\x00\x00\x00\x00\x00')
    sync=$(postgres_message S '')
    postgres_session "$1" "$parse$sync" "$bind$execute$sync"
}

# mysql_packet NUMBER FORMAT: prints the format of a packet that is shorter than 256 bytes.
mysql_packet() {
    printf '%s\\x00\\x00%s%s' "$(byte "$(format_length "$2")")" "$(byte "$1")" "$2"
}

# mysql_tickets PORT SEQUENCE
mysql_tickets() {
    local login query quit
    # Protocol 4.1 with the character set utf8, and a user without a password.
    login=$(mysql_packet 1 "\\x01\\x82\\x00\\x00\\x00\\x00\\x00\\x01\\x21$(printf '\\x00%.0s' {1..23})app\\x00\\x00")
    query=$(mysql_packet 0 "\\x03REPLACE INTO $2 (stub) VALUES ('a')")
    quit=$(mysql_packet 0 '\x01')
    { printf %b "$login" && repeat "$query" && printf %b "$quit"; } | exchange "$1"
}
