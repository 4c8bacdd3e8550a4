<?php
// Takes ids with PDO, in emulated and server-side prepared statements.
// Arguments: HOST PORT [CA_FILE TOKEN].
[, $host, $port] = $argv;
$tls = isset($argv[3]) ? [PDO::MYSQL_ATTR_SSL_CA => $argv[3]] : [];

foreach ([[], [PDO::ATTR_EMULATE_PREPARES => false]] as $options) {
    $source = "mysql:host=$host;port=$port;dbname=tickets";
    $pdo = new PDO($source, 'app', $argv[4] ?? 'unused', $tls + $options);
    $pdo->beginTransaction();
    $pdo->prepare('REPLACE INTO Tickets64 (stub) VALUES (?)')->execute(['a']);
    $ids = [$pdo->lastInsertId(), $pdo->query('SELECT LAST_INSERT_ID()')->fetchColumn()];
    $pdo->commit();
    $pdo->prepare('UPDATE Tickets64 SET id = LAST_INSERT_ID(id + :n)')->execute(['n' => 10]);
    $ids[] = $pdo->lastInsertId();
    $ids[] = $pdo->query('SELECT NEXTVAL(Tickets64)')->fetchColumn();
    try {
        $pdo->prepare('REPLACE INTO missing (stub) VALUES (?)')->execute(['a']);
    } catch (PDOException $error) {
        echo implode(' ', $ids), ' ', $error->errorInfo[1], "\n";
    }
}
