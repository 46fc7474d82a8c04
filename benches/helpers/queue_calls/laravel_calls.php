<?php
// The calls of Laravel's queue that grow with the backlog. ../queue_libraries.py describes the command line.
ini_set('display_errors', 'stderr');
ini_set('memory_limit', '-1');
error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Predis/autoload.php';
require_once 'Illuminate/Queue/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

function add($queue, $state) {
    $data = ['to' => 'ada@example.com'];
    $id = $state == 'due' ? $queue->later(0, 'Mail', $data) : $queue->push('Mail', $data);
    if ($state == 'reserved') {
        $queue->pop();
    }
    return $id;
}

function measure($count, $call) {
    $before = $count();
    $began = hrtime(true);
    $call();
    $seconds = (hrtime(true) - $began) / 1e9;
    return json_encode(['seconds' => $seconds, 'before' => $before, 'after' => $count(), 'listed' => 0]);
}

[, $url, $state, $call] = array_pad($argv, 4, null);
// The benchmark has a timeout of its own.
$redis = new RedisManager(new Container(), 'predis', ['default' => ['url' => $url, 'read_write_timeout' => -1]]);
$queue = new RedisQueue($redis, retryAfter: 0);
$queue->setContainer(new Container());
$counts = [
    'waiting' => fn () => $redis->llen('queues:default'),
    'due' => fn () => $redis->zcard('queues:default:delayed'),
    'reserved' => fn () => $redis->zcard('queues:default:reserved'),
];
$calls = [
    'clear' => fn () => $queue->clear('default'),
    // It first moves all due jobs and expired reservations to the queue.
    'pop' => fn () => $queue->pop(),
];
try {
    echo $call ? measure($counts[$state], $calls[$call]) : add($queue, $state), "\n";
} catch (Predis\PredisException $error) {
    fwrite(STDERR, $error->getMessage() . "\n");
    exit(1);
}
