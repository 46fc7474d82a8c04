<?php
// Laravel's queue and funnel, through all front ends. Arguments: their URLs. Prints "done" if
// everything is as with Redis.
ini_set('display_errors', 'stderr');
error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Predis/autoload.php';
require_once 'Illuminate/Queue/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

const LONG_S = 1000;
const FAILS_ONCE = -1;

class Record {
    public static $runs = [];

    public function fire($job, $number) {
        self::$runs[] = $number;
        if ($number == FAILS_ONCE && $job->attempts() == 1) {
            $job->release();
        } else {
            $job->delete();
        }
    }
}

function check($found, $expected) {
    if ($found !== $expected) {
        throw new Exception('found ' . json_encode($found) . ', expected ' . json_encode($expected));
    }
}

function connect($url) {
    return new RedisManager(new Container(), 'predis', ['default' => ['url' => $url]]);
}

function queue($redis, $retry_after = LONG_S) {
    $queue = new RedisQueue($redis, retryAfter: $retry_after, blockFor: 1);
    $queue->setContainer(new Container());
    return $queue;
}

// Takes one slot after the other, each through the next front end, and returns how many it got.
function free_slots($front_ends, $held = 0) {
    $funnel = $front_ends[$held % count($front_ends)]->funnel('reports')->limit(4)->releaseAfter(LONG_S)->block(0);
    return $funnel->then(fn () => free_slots($front_ends, $held + 1), fn () => $held);
}

$front_ends = array_map('connect', array_slice($argv, 1));
$queues = array_map('queue', $front_ends);

// The job of a worker that dies returns when its reservation ends.
$id = $queues[0]->push(Record::class, 0);
check(queue(end($front_ends), retry_after: 0)->pop()->getJobId(), $id);
$job = $queues[0]->pop();
check([$job->getJobId(), $job->attempts()], [$id, 2]);
$job->fire();

foreach ([...range(1, 20), FAILS_ONCE] as $number) {
    $queues[0]->push(Record::class, $number);
}
$queues[0]->later(1, Record::class, 21);
check(end($queues)->size(), 22);
for ($round = 0; $queues[0]->size() > 0; $round++) {
    $queues[$round % count($queues)]->pop()?->fire();
}
check(array_splice(Record::$runs, 0, 21), range(0, 20));
sort(Record::$runs);
check(Record::$runs, [FAILS_ONCE, FAILS_ONCE, 21]);

// The second call finds that the first has released its slots.
check([free_slots($front_ends), free_slots($front_ends)], [4, 4]);
echo "done\n";
