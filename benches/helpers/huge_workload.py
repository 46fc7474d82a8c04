"""A huge list, hash and sorted set: their elements, and all commands that they have. Each key is named as its type."""

import hashlib
import json
import random
from dataclasses import dataclass
from pathlib import Path

NUMBER_LEN = 12
PART_LEN = 500_000

# A row is a step, whose commands are separated by commas. Names in braces are filled in by `Workload.words`.
POINT_STEPS = {
    "list: short reads": "LLEN list, LINDEX list {at}, LRANGE list {at} {near}, LPOS list {element} MAXLEN 100",
    "list: short changes": """
        LPUSH list a b c, RPUSH list a b, LPUSHX list a, RPUSHX list a, LINSERT list AFTER a b, LREM list 1 b,
        LMOVE list list LEFT RIGHT, RPOPLPUSH list list, LPOP list, RPOP list 2, BLPOP list 1, BRPOP list 1,
        LMPOP 1 list LEFT, BLMPOP 1 1 list LEFT, LSET list {at} {other}""",
    "hash: short reads": """
        HLEN hash, HGET hash {field}, HMGET hash {field} absent, HEXISTS hash {field}, HSTRLEN hash {field},
        HRANDFIELD hash, HRANDFIELD hash 10 WITHVALUES, HSCAN hash 0 COUNT 10 NOVALUES""",
    "hash: short changes": """
        HSET hash {field} {other}, HMSET hash a 1 b 2, HSETNX hash c 3, HINCRBY hash a 1, HINCRBYFLOAT hash b 0.5,
        HDEL hash a b c""",
    "sorted set: short reads": """
        ZCARD zset, ZSCORE zset {element}, ZMSCORE zset {element} absent, ZRANK zset {element}, ZREVRANK zset {element},
        ZCOUNT zset {at} +inf, ZRANGE zset {at} {near} WITHSCORES, ZREVRANGE zset {at} {near},
        ZRANGEBYSCORE zset -inf +inf LIMIT {at} 10, ZREVRANGEBYSCORE zset {near} {at}, ZLEXCOUNT zset [{field} +,
        ZRANGEBYLEX zset [{field} + LIMIT 0 10, ZREVRANGEBYLEX zset [{field} - LIMIT 0 10, ZRANDMEMBER zset 10""",
    "sorted set: short changes": """
        ZINCRBY zset 0.5 {element}, ZREM zset {element}, ZADD zset {at} {element},
        ZADD zset -1 !a -1 !b -1 !c -1 !d inf y inf z, ZPOPMIN zset, ZPOPMAX zset, BZPOPMIN zset 1, BZPOPMAX zset 1,
        ZMPOP 1 zset MIN, BZMPOP 1 1 zset MIN""",
}

KEY_COMMANDS = """
    TYPE {key}, EXISTS {key}, TOUCH {key}, MEMORY USAGE {key}, OBJECT ENCODING {key}, EXPIRE {key} 99999,
    PEXPIRE {key} 99999999, EXPIREAT {key} 9999999999, PEXPIREAT {key} 9999999999999, TTL {key}, PTTL {key},
    EXPIRETIME {key}, PEXPIRETIME {key}, PERSIST {key}"""

# Each of these is a step of its own. Some ask for more than the limits allow, since a refusal must be cheap too.
LONG_COMMANDS = """
    LRANGE list 0 {tenth}, LRANGE list 0 -1, LPOS list absent MAXLEN {third}, LPOS list absent, LREM list 0 absent,
    LINSERT list BEFORE absent a, SORT list ALPHA LIMIT 0 10, SORT_RO zset ALPHA LIMIT 0 10,
    HGETALL hash, HKEYS hash, HVALS hash, HRANDFIELD hash {hundredth}, HRANDFIELD hash -{all} WITHVALUES,
    HSCAN hash 0 MATCH absent COUNT {all}, ZRANGE zset 0 {tenth} WITHSCORES, ZRANGE zset 0 -1,
    ZRANDMEMBER zset {hundredth}, ZUNION 1 zset, ZINTER 2 zset zset, ZINTERCARD 1 zset, ZDIFF 2 zset absent,
    ZUNIONSTORE zset 1 zset, ZINTERSTORE zset 1 zset, ZDIFFSTORE zset 1 zset, ZRANGESTORE zset zset 0 -1"""

# These come after the backup, which so has the full size.
REMOVALS = """
    LPOP list {hundredth}, LTRIM list {third} -{third}, RPOP list {all}, ZPOPMAX zset {hundredth},
    ZREMRANGEBYLEX zset - [000000001000, ZREMRANGEBYRANK zset 0 {hundredth}, ZREMRANGEBYSCORE zset -inf {third},
    ZREMRANGEBYSCORE zset -inf +inf, DEL list hash zset"""


def split(commands: str) -> list[str]:
    return [command.strip() for command in commands.split(",")]


@dataclass
class Workload:
    """Each collection has `count` elements of `element_len` bytes."""

    count: int
    element_len: int

    def element(self, number: int) -> str:
        """It begins with its number, so members sort as their scores do."""
        name = f"{number:0{NUMBER_LEN}}"
        return name + hashlib.shake_128(name.encode()).hexdigest((self.element_len - NUMBER_LEN) // 2)

    def entry(self, kind: str, number: int) -> str | list[str]:
        element = self.element(number)
        if kind == "hash":
            return [element[:NUMBER_LEN], element[NUMBER_LEN:]]
        return [element, str(number)] if kind == "zset" else element

    def write_export(self, kind: str, path: Path) -> None:
        """An import writes each page once. Commands would rewrite a leaf and its path for each new name."""
        starts = range(0, self.count, max(1, PART_LEN // (self.element_len + NUMBER_LEN)))
        with path.open("w") as file:
            for part, start in enumerate(starts, 1):
                entries = [self.entry(kind, number) for number in range(start, min(self.count, start + starts.step))]
                line = {"db": 1, "key": kind, "type": kind, "part": [part, len(starts)], "elements": entries}
                print(json.dumps(line), file=file)

    def words(self, command: str) -> list[bytes]:
        """Aims a command at a random element."""
        at = random.randrange(self.count)
        element = self.element(at)
        text = command.format(
            at=at,
            near=at + 9,
            element=element,
            field=element[:NUMBER_LEN],
            other=element[::-1],
            hundredth=self.count // 100,
            tenth=self.count // 10,
            third=self.count // 3,
            all=self.count,
        )
        return text.encode().split()
