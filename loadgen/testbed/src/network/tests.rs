use engine::tasks::Task;
use futures_util::FutureExt;

use super::*;

/// A member whose broker greets with the id `id-NAME`, and returns all that it gets.
async fn member(links: &Network, name: &'static str) -> (SocketAddr, Task<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let relay = (Ipv4Addr::LOCALHOST, crate::free_port().unwrap()).into();
    links.relay_member(name, relay, listener.local_addr().unwrap(), false).unwrap();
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
async fn dial(relay: &SocketAddr, from: &str) -> Option<TcpStream> {
    let mut route = TcpStream::connect(relay).await.unwrap();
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
    let links = Network::new(&Env::system()).unwrap();
    let [(relay, _n1), _n2, _n3] = [member(&links, "n1").await, member(&links, "n2").await, member(&links, "n3").await];
    let (mut cut, mut open) = (dial(&relay, "n2").await.unwrap(), dial(&relay, "n3").await.unwrap());
    assert!(dial(&relay, "stranger").await.is_none());

    let silent = [Cut::silent(&["n1", "n2"])];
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

    links.cut(&[Cut::closed(&["n2", "n1"])]);
    cut.read_u8().await.unwrap_err();
    assert!(dial(&relay, "n3").await.is_some());
}

/// Both ends of a connection through a new relay.
async fn connected(network: &Network, from: &str, to: &str) -> [TcpStream; 2] {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let dialler = TcpStream::connect(network.relay(from, to, listener.local_addr().unwrap()).unwrap()).await.unwrap();
    [dialler, listener.accept().await.unwrap().0]
}

#[tokio::test]
async fn cut_around_one_end_holds_both_directions_and_the_end_of_a_stream() {
    let network = Network::new(&Env::system()).unwrap();
    let [mut a, mut b] = connected(&network, "n2", "n1").await;
    let [mut c, mut d] = connected(&network, "n3", "n2").await;
    let [closing, mut left] = connected(&network, "n1", "n3").await;
    network.cut(&[Cut::silent(&["n1"])]);
    a.write_u8(1).await.and(b.write_u8(2).await).unwrap();
    drop(closing);
    // The other connection keeps working, for longer than the cut ones would need.
    for byte in 0..100 {
        c.write_u8(byte).await.unwrap();
        assert_eq!(d.read_u8().await.unwrap(), byte);
    }
    assert!([&mut a, &mut b, &mut left].iter_mut().all(|end| end.read_u8().now_or_never().is_none()));
    network.heal_all();
    assert_eq!((b.read_u8().await.unwrap(), a.read_u8().await.unwrap(), left.read(&mut [0]).await.unwrap()), (1, 2, 0));
}

#[tokio::test]
async fn round_trip_delays_only_the_links_that_have_it() {
    let (network, round_trip) = (Network::new(&Env::system()).unwrap(), Duration::from_millis(30));
    let (mut probe, [mut near, mut far]) = (network.probe().await.unwrap(), connected(&network, "n1", "n3").await);
    network.set_round_trip(round_trip);
    network.set_round_trip_of("n3", Duration::from_secs(3600));
    near.write_u8(1).await.unwrap();
    assert!(probe.round_trip().await.unwrap() >= round_trip);
    assert!(far.read_u8().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn each_chunk_and_the_end_arrive_half_a_round_trip_after_their_own_send() {
    let env = Env::seeded(1);
    let (shared, began) = (Shared::new(&env), env.now());
    shared.round_trips.lock().insert(ANY.to_owned(), Duration::from_secs(60));
    let ((mut sender, from), (to, mut receiver)) = (tokio::io::duplex(8), tokio::io::duplex(8));
    let sending = async {
        for byte in 0..3 {
            sender.write_u8(byte).await.unwrap();
            env.sleep(Duration::from_secs(1)).await;
        }
        drop(sender);
    };
    let receiving = async {
        for expected in [(Some(0), 30), (Some(1), 31), (Some(2), 32), (None, 33)] {
            assert_eq!((receiver.read_u8().await.ok(), env.now().since(began).as_secs()), expected);
        }
    };
    tokio::join!(shared.carry(from, to, ["n1", "n2"]), sending, receiving).0.unwrap();
}
