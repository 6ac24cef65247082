use std::net::Ipv4Addr;

use engine::env::Env;
use engine::tasks::{self, Task};
use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::chaos::relay::{Cut, Links, Relay};

/// A member whose broker greets with the id `id-NAME`, and returns all that it gets.
async fn member(links: &Links, name: &'static str) -> (Relay, Task<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let relay = links.relay(name, listener.local_addr().unwrap().port()).unwrap();
    let broker = tasks::spawn(async move {
        while let Ok((mut route, _)) = listener.accept().await {
            tasks::detach(async move {
                let (mut from, mut to) = route.split();
                let _greeted = to.write_all(format!("INFO {{\"server_id\":\"id-{name}\"}}\r\n").as_bytes()).await;
                let _ended = tokio::io::copy(&mut from, &mut to).await;
            });
        }
    });
    (relay, broker)
}

/// A route to `n1`. `None` if the relay closes it.
async fn dial(relay: &Relay, from: &str) -> Option<TcpStream> {
    let mut route = TcpStream::connect(relay.address).await.unwrap();
    let connect = format!("CONNECT {{\"name\":\"id-{from}\"}}\r\n");
    route.write_all(connect.as_bytes()).await.unwrap();
    let expected = format!("INFO {{\"server_id\":\"id-n1\"}}\r\n{connect}");
    let mut heard = vec![0; expected.len()];
    route.read_exact(&mut heard).await.ok()?;
    assert_eq!(heard, expected.as_bytes());
    Some(route)
}

#[tokio::test]
async fn cut_hits_only_its_pair_and_lasts_until_each_fault_has_ended() {
    let links = Links::new(Env::system());
    let [(relay, _n1), _n2, _n3] = [member(&links, "n1").await, member(&links, "n2").await, member(&links, "n3").await];
    let (mut cut, mut open) = (dial(&relay, "n2").await.unwrap(), dial(&relay, "n3").await.unwrap());
    assert!(dial(&relay, "stranger").await.is_none());

    let silent = [Cut { between: ["n1".to_owned(), "n2".to_owned()], closes: false }];
    links.cut(&silent);
    links.cut(&silent);
    links.heal(&silent);
    cut.write_u8(7).await.unwrap();
    for byte in 0..100 {
        open.write_u8(byte).await.unwrap();
        assert_eq!(open.read_u8().await.unwrap(), byte);
    }
    assert!(cut.read_u8().now_or_never().is_none() && dial(&relay, "n2").await.is_none());
    links.heal(&silent);
    assert_eq!(cut.read_u8().await.unwrap(), 7);

    links.cut(&[Cut { between: ["n2".to_owned(), "n1".to_owned()], closes: true }]);
    cut.read_u8().await.unwrap_err();
    assert!(dial(&relay, "n3").await.is_some());
}
