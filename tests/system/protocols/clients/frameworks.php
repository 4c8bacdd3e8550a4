<?php
// Prints the results of phpredis's `incr`, or the class of its exception.
//
// Usage: frameworks.php phpredis PORT    takes 50 ids in each of 4 processes
//        frameworks.php stepwise PORT    takes one id per line of input
[, $mode, $port] = $argv;

function connect(int $port): Redis
{
    $redis = new Redis();
    $redis->connect('127.0.0.1', $port);
    return $redis;
}

function take(Redis $redis): void
{
    try {
        echo var_export($redis->incr('orders'), true) . "\n";
    } catch (RedisException $error) {
        echo "RedisException: {$error->getMessage()}\n";
    }
}

if ($mode === 'stepwise') {
    $redis = connect($port);
    while (fgets(STDIN)) {
        take($redis);
    }
    exit;
}
for ($worker = 0; $worker < 4; $worker++) {
    if (pcntl_fork() === 0) {
        $redis = connect($port);
        for ($round = 0; $round < 50; $round++) {
            take($redis);
        }
        exit;
    }
}
while (pcntl_wait($status) > 0);
