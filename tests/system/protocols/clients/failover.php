<?php
// Takes ids with Predis. See failover.rs for the input and output. Arguments: predis CODE.

// Predis 1.1 is older than PHP 8.2.
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/Autoloader.php';
Predis\Autoloader::register();

const ATTEMPTS = 200;

while ($line = fgets(STDIN)) {
    if ($line === "connect\n") {
        eval($argv[2]);
    }
    for ($attempt = 0; $attempt < ATTEMPTS; $attempt++) {
        try {
            echo $client->incr('ids'), "\n";
            continue 2;
        } catch (Predis\PredisException $error) {
            fwrite(STDERR, "predis {$error->getMessage()}\n");
            usleep(100000);
        }
    }
    exit(1);
}
