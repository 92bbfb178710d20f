//! Pipes between sockets of loopback: who gets one, and what fits through.

#![expect(clippy::disallowed_methods, reason = "the tests' ground is tokio itself")]

use futures::future::{BoxFuture, join};
use tokio::time::Instant;

use super::*;

struct Tokio(Instant);

impl Ground for Tokio {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep_until(&self, at: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep_until(self.0 + at))
    }
}

fn key(seed: u8) -> SecretKey {
    SecretKey::new([seed; 32])
}

fn end(key: SecretKey) -> Pipes {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    Pipes::new(Arc::new(Tokio(Instant::now())), socket, key).unwrap()
}

/// What each of them has afterwards.
async fn meet(from: &Pipes, to: &Pipes, expected: PublicKey) -> [Result<Pipe, PipeError>; 2] {
    let dialled = from.dial(to.endpoint.local_addr().unwrap(), expected, WIDTH_MAX);
    let answered = async { to.knock().await.unwrap().answer(WIDTH_MAX).await };
    join(dialled, answered).await.into()
}

#[tokio::test]
async fn both_ends_know_each_others_key_and_the_widest_packet_passes() {
    let (a, b) = (end(key(1)), end(key(2)));
    let [at_a, at_b] = meet(&a, &b, key(2).public()).await.map(Result::unwrap);
    assert_eq!([at_a.key(), at_b.key()], [key(2).public(), key(1).public()]);
    let packet = Bytes::from(vec![7; usize::from(WIDTH_MAX)]);
    for (from, to) in [(&at_a, &at_b), (&at_b, &at_a)] {
        from.send(packet.clone());
        assert_eq!(to.receive().await.unwrap(), packet);
    }
    at_b.close("who are you");
    assert!(at_a.receive().await.unwrap_err().to_string().contains("who are you"));
}

#[tokio::test]
async fn another_key_and_one_that_is_only_shown_get_no_pipe() {
    let [dialled, answered] = meet(&end(key(1)), &end(key(3)), key(2).public()).await;
    let refused = dialled.err().unwrap().to_string();
    assert!(refused.contains("it shows another key") && answered.is_err(), "{refused}");
    let pretender = || end(key(3).pretending(&key(2)));
    let [dialled, _] = meet(&end(key(1)), &pretender(), key(2).public()).await;
    assert!(dialled.is_err());
    let [_, answered] = meet(&pretender(), &end(key(1)), key(1).public()).await;
    assert!(answered.is_err());
}

#[test]
fn a_key_is_written_and_read() {
    // The first test of RFC 8032, 7.1.
    let seed = *b"\x9d\x61\xb1\x9d\xef\xfd\x5a\x60\xba\x84\x4a\xf4\x92\xec\x2c\xc4\
                  \x44\x49\xc5\x69\x7b\x32\x69\x19\x70\x3b\xac\x03\x1c\xae\x7f\x60";
    let text = "ed25519:d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    let public = SecretKey::new(seed).public();
    assert_eq!((public.to_string().as_str(), PublicKey::parse(text)), (text, Some(public)));
    for wrong in ["", &text[8..], &text[..71], &format!("{text}0"), &text.replace("d7", "ü")] {
        assert_eq!(PublicKey::parse(wrong), None, "{wrong}");
    }
}
