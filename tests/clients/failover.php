<?php
// Counts with Predis until SIGTERM. tests/features/redis_clients/failover_tier2.rs describes the arguments and the output.
ini_set('display_errors', 'stderr');
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/Autoloader.php';
Predis\Autoloader::register();

function with_timeouts($servers, $credential) {
    $options = ['password' => $credential, 'timeout' => 0.5, 'read_write_timeout' => 0.5];
    $connect = fn ($server) => (new Predis\Connection\Factory())->create($server + $options);
    $client = new Predis\Client(array_map($connect, $servers),
        ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => $options]);
    return $client;
}

function with_defaults($servers, $credential) {
    $options = ['password' => $credential];
    $connect = fn ($server) => (new Predis\Connection\Factory())->create($server + $options);
    return new Predis\Client(array_map($connect, $servers),
        ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => $options]);
}

[, $mode, $key, $credential] = $argv;
$servers = array_map(fn ($address) => parse_url("tcp://$address"), array_slice($argv, 4));
$connect = ['Predis' => 'with_timeouts', 'Predis at defaults' => 'with_defaults'][$mode];
$client = $connect($servers, $credential);

$is_over = false;
pcntl_async_signals(true);
pcntl_signal(SIGTERM, function () use (&$is_over) { $is_over = true; });
[$sums, $errors, $server, $last, $gap] = [[], [], null, null, 0];
while (!$is_over) {
    try {
        $sums[] = $client->incr($key);
        [$gap, $last] = [max($gap, hrtime(true) - ($last ?? hrtime(true))), hrtime(true)];
        if (count($sums) % 5 == 0) {
            $parameters = $client->getConnection()->getMaster()->getParameters();
            $now = "$parameters->host:$parameters->port";
            if ($now != $server) {
                fwrite(STDERR, ($server ? 'moves to' : 'uses') . " $now\n");
                $server = $now;
            }
        }
    } catch (Predis\ClientException $error) {
        // Predis 1 tries each sentinel only once. The next PHP request would begin anew too.
        $errors[] = $error->getMessage();
        $client = $connect($servers, $credential);
    } catch (Predis\PredisException $error) {
        $errors[] = $error->getMessage();
    }
    usleep(20_000);
}
echo json_encode(['sums' => $sums, 'errors' => $errors, 'gap_ms' => round($gap / 1e6)]), "\n";
