//! The messages between Redis front ends that have test vectors.

use dkvs_proto::message::channels::{ChannelAsk, EventSource, Gap, Post, Standing, Team};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::front_end::{
    FrontEndAnswer, FrontEndAsk, KnownScripts, Published, ScriptsAsk, Topic, TopicKind,
};
use dkvs_proto::message::relay::{Chunk, LinkCall, RelayAnswer, RelayCall, SessionId};
use dkvs_proto::message::{Answer, Request};

use super::Golden;

pub(super) fn messages() -> Vec<Golden> {
    let asks = |name, ask| Golden::Request(name, Request::Client(ClientRequest::FrontEnd(ask)));
    let answers = |name, answer| Golden::Answer(name, Answer::Client(ClientAnswer::FrontEnd(answer)));
    let topic = |kind| Topic { kind, name: "a".into() };
    let message = Published { topic: topic(TopicKind::Channel), payload: "hi".into() };
    let channels = |name, ask| asks(name, FrontEndAsk::Channels(ask));
    let team = Team(6);
    let post = Post::Message(team, message.clone());
    let gap = Post::Gap(Gap { team, channel: topic(TopicKind::Shard), is_prefix: true, age_ms: 7 });
    let standing = Standing { age_ms: 7, has_gaps: true };
    let scripts = |ask| FrontEndAsk::Scripts { last_flush: 7, ask };
    let known = KnownScripts { last_flush: 7, sources: vec!["a".into()] };
    let event = Post::Event(EventSource { db: 16, version: 300 }, message.clone());
    let chunk = Chunk { offset: 300, bytes: "hi".into() };
    let session = SessionId { since: 5, nonce: 6 };
    let link = LinkCall { session, number: 2, chunk: chunk.clone(), received: 9, is_listening: true };
    let relay = |onward: &str, link| {
        FrontEndAsk::Relay(Box::new(RelayCall { db: 32, term: 7, onward: onward.into(), link }))
    };
    let relayed = |name, answer| answers(name, FrontEndAnswer::Relayed(answer));
    vec![
        asks("front_end_ask/relay", relay("", Some(link))),
        asks("front_end_ask/relay_probe_on_detour", relay("a:1", None)),
        relayed("front_end_answer/relayed_open", RelayAnswer::Open(chunk)),
        relayed("front_end_answer/relayed_ended", RelayAnswer::Ended),
        relayed("front_end_answer/relayed_forgotten", RelayAnswer::Forgotten),
        relayed("front_end_answer/relayed_silent", RelayAnswer::Silent),
        channels("front_end_ask/deliver_event", ChannelAsk::Deliver(vec![event])),
        channels("front_end_ask/deliver", ChannelAsk::Deliver(vec![post])),
        channels("front_end_ask/spread_posts", ChannelAsk::Spread(vec![gap])),
        channels(
            "front_end_ask/team_subscribers",
            ChannelAsk::Subscribers(team, vec![topic(TopicKind::Shard)]),
        ),
        channels("front_end_ask/receivers", ChannelAsk::Receivers(team, vec![topic(TopicKind::Channel)])),
        channels("front_end_ask/team_topics", ChannelAsk::Topics(team, topic(TopicKind::Pattern))),
        channels("front_end_ask/standing", ChannelAsk::Standing("a:1".into())),
        channels("front_end_ask/farewell", ChannelAsk::Farewell("a:1".into())),
        answers("front_end_answer/standing", FrontEndAnswer::Standing(standing)),
        asks("front_end_ask/address", FrontEndAsk::Address),
        asks("front_end_ask/publish", FrontEndAsk::Publish(vec![message])),
        asks("front_end_ask/subscribers", FrontEndAsk::Subscribers(vec![topic(TopicKind::Shard)])),
        asks("front_end_ask/topics", FrontEndAsk::Topics(topic(TopicKind::Pattern))),
        asks("front_end_ask/interest", FrontEndAsk::Interest("kv1:1234".into())),
        asks("front_end_ask/subscribed", FrontEndAsk::Subscribed("kv1:1234".into())),
        asks("front_end_ask/scripts_flush", scripts(ScriptsAsk::Flush)),
        asks("front_end_ask/scripts_keep", scripts(ScriptsAsk::Keep("a".into()))),
        asks("front_end_ask/scripts_find", scripts(ScriptsAsk::Find("a".into()))),
        asks("front_end_ask/scripts_list_after", scripts(ScriptsAsk::ListAfter("a".into()))),
        answers("front_end_answer/absent", FrontEndAnswer::Absent),
        answers("front_end_answer/address", FrontEndAnswer::Address { host: "a".into(), port: 6_379 }),
        answers("front_end_answer/counts", FrontEndAnswer::Counts(vec![0, 300])),
        answers("front_end_answer/topics", FrontEndAnswer::Topics(vec![topic(TopicKind::Channel)])),
        answers("front_end_answer/scripts", FrontEndAnswer::Scripts(known)),
    ]
}
