<?php

// Takes ids from a Highwater agent. `php ids.php SEQUENCE...` prints 2 ids of each sequence.
// To use it in an application, copy the function next_ids.

/**
 * Returns the next ids of a sequence. After the error `fenced`, stop taking ids. After any other
 * error you can retry, which at worst leaves a gap.
 *
 * The agent retries and fails over for 5 seconds by default, so this function waits for 10 seconds
 * and does not retry. It needs allow_url_fopen, which is on by default.
 *
 * @return list<int>
 */
function next_ids(string $sequence, int $count = 1): array
{
    $url = 'http://127.0.0.1:7300/v1/sequences/' . rawurlencode($sequence) . "/next?count=$count";
    $http = ['method' => 'POST', 'timeout' => 10, 'ignore_errors' => true];
    $text = @file_get_contents($url, context: stream_context_create(['http' => $http]));
    if ($text === false) {
        throw new RuntimeException(error_get_last()['message'] ?? 'the request to the agent failed');
    }
    // The wrapper does not report a truncated response, but truncated JSON fails to parse.
    $body = json_decode($text, flags: JSON_THROW_ON_ERROR | JSON_BIGINT_AS_STRING);
    if (!isset($body->ids)) {
        throw new RuntimeException("$body->code: $body->detail");
    }
    // An (int) cast would turn every id above PHP_INT_MAX into the same number.
    $to_int = fn ($id) => filter_var($id, FILTER_VALIDATE_INT, FILTER_NULL_ON_FAILURE)
        ?? throw new RangeException("id $id is above PHP_INT_MAX");
    return array_map($to_int, $body->ids);
}

foreach (array_slice($argv, 1) as $sequence) {
    try {
        echo "$sequence " . json_encode(next_ids($sequence, 2)) . "\n";
    } catch (RuntimeException | JsonException $error) {
        echo "$sequence failed: {$error->getMessage()}\n";
    }
}
