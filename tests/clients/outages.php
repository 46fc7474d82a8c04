<?php
// The workers of Laravel's queue and its producer. tests/features/job_queues/outages_tier2.rs describes the arguments.
ini_set('display_errors', 'stderr');
error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Predis/autoload.php';
require_once 'Illuminate/Queue/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Events\Dispatcher;
use Illuminate\Queue\{Capsule\Manager, Worker, WorkerOptions};
use Illuminate\Redis\RedisManager;

const JOB_US = 500_000;
const POLL_US = 100_000;
[, , $role, $url, $directory] = $argv;

class Job {
    public function fire($job, $mark) {
        touch($mark);
        usleep($job->getQueue() == 'busy' ? JOB_US : 0);
        $job->delete();
    }
}

// The worker needs these two parts of an application.
class NoListeners implements Dispatcher {
    public function listen($events, $listener = null) {}
    public function hasListeners($eventName) { return false; }
    public function subscribe($subscriber) {}
    public function until($event, $payload = []) {}
    public function dispatch($event, $payload = [], $halt = false) {}
    public function push($event, $payload = []) {}
    public function flush($event) {}
    public function forget($event) {}
    public function forgetPushed() {}
}

class Log implements ExceptionHandler {
    public function report(Throwable $e) { fwrite(STDERR, $e->getMessage() . "\n"); }
    public function shouldReport(Throwable $e) { return true; }
    public function render($request, Throwable $e) {}
    public function renderForConsole($output, Throwable $e) {}
}

$container = new Container();
$container->instance('redis', new RedisManager($container, 'predis', ['default' => ['url' => $url]]));
$container->instance(Dispatcher::class, new NoListeners());
$queues = new Manager($container);
$queues->addConnection(['driver' => 'redis', 'connection' => 'default', 'queue' => 'default', 'block_for' => 5]);

if ($role != 'producer') {
    $worker = new Worker($queues->getQueueManager(), new NoListeners(), new Log(), fn () => false);
    exit($worker->daemon('default', $role, new WorkerOptions(sleep: 0)));
}
while (true) {
    foreach (glob("$directory/orders/*") as $order) {
        try {
            $queue = pathinfo($order, PATHINFO_FILENAME);
            $queues->getConnection()->push(Job::class, "$directory/begun/" . basename($order), $queue);
            unlink($order);
        } catch (Exception $error) {
            (new Log())->report($error);
        }
    }
    usleep(POLL_US);
}
