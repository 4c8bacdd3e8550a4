use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

use tokio::time::advance;

use super::*;

const NAME: &str = "node.test";
const PORT: u16 = 7201;
const MAX_AGE: Duration = Duration::from_secs(1);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A resolver whose lookups stay in flight until the test ends them.
struct Fixture {
    resolver: Resolver,
    in_flight: Arc<Mutex<Vec<Lookup>>>,
    has_threads: Arc<AtomicBool>,
}

impl Fixture {
    fn new() -> Self {
        let in_flight = Arc::<Mutex<Vec<Lookup>>>::default();
        let has_threads = Arc::new(AtomicBool::new(true));
        let lookups = Arc::clone(&in_flight);
        let may_start = Arc::clone(&has_threads);
        let resolver = Resolver::new(move |lookup| {
            if !may_start.load(Ordering::Relaxed) {
                return Err(io::Error::other("no threads"));
            }
            lookups.lock().unwrap().push(lookup);
            Ok(())
        });
        Self {
            resolver,
            in_flight,
            has_threads,
        }
    }

    /// Returns a resolver that found host 1 a week ago.
    async fn with_old_address() -> Self {
        let fixture = Self::new();
        fixture.resolver.refresh(NAME);
        fixture.finish(Ok(&[1]));
        advance(WEEK).await;
        fixture
    }

    fn lookups_in_flight(&self) -> usize {
        self.in_flight.lock().unwrap().len()
    }

    /// Ends the oldest lookup.
    fn finish(&self, result: Result<&[u8], LookupFault>) {
        let lookup = self.in_flight.lock().unwrap().remove(0);
        lookup.finish(result.map(|hosts| addresses(hosts, 0)));
    }

    async fn last_known(&self) -> Result<Answer, LookupError> {
        self.resolver.last_known(NAME, PORT, MAX_AGE).await
    }

    async fn current(&self) -> Result<Vec<SocketAddr>, LookupError> {
        self.resolver.current(NAME, PORT, MAX_AGE).await
    }

    /// Runs a request whose lookup ends immediately.
    async fn respond<T>(
        &self,
        request: impl Future<Output = T>,
        result: Result<&[u8], LookupFault>,
    ) -> T {
        let mut request = pin!(request);
        assert!(is_pending(request.as_mut()));
        self.finish(result);
        request.await
    }

    fn fault(&self) -> Option<LookupFault> {
        Some(self.resolver.trouble(NAME)?.error.fault)
    }
}

fn is_pending(future: Pin<&mut impl Future>) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    future.poll(&mut context).is_pending()
}

fn addresses(hosts: &[u8], port: u16) -> Vec<SocketAddr> {
    let address = |host: &u8| SocketAddr::from(([192, 0, 2, *host], port));
    hosts.iter().map(address).collect()
}

fn answer(hosts: &[u8], doubt: Option<LookupFault>) -> Result<Answer, LookupError> {
    Ok(Answer {
        addresses: addresses(hosts, PORT),
        doubt: doubt.map(|fault| fault.of(NAME)),
    })
}

fn server_failure() -> LookupFault {
    LookupFault::Failed("Temporary failure in name resolution".to_owned())
}

#[tokio::test(start_paused = true)]
async fn prompt_lookup_decides_each_request() {
    let dns = Fixture::with_old_address().await;

    for hosts in [&[2][..], &[4, 3]] {
        let found = dns.respond(dns.last_known(), Ok(hosts)).await;
        assert_eq!(found, answer(hosts, None));
    }

    advance(WEEK).await;
    assert_eq!(dns.fault(), None);
    assert_eq!(dns.lookups_in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn last_addresses_outlast_any_outage_but_are_not_current() {
    let dns = Fixture::with_old_address().await;

    for fault in [server_failure(), LookupFault::NotFound] {
        let found = dns.respond(dns.last_known(), Err(fault.clone())).await;
        assert_eq!(found, answer(&[1], Some(fault.clone())));
        let current = dns.respond(dns.current(), Err(fault.clone())).await;
        assert_eq!(current, Err(fault.of(NAME)));
        advance(WEEK).await;
    }

    let found = dns.respond(dns.last_known(), Ok(&[])).await;
    assert_eq!(found, answer(&[1], Some(LookupFault::NotFound)));
}

#[tokio::test(start_paused = true)]
async fn slow_lookup_delays_only_the_requests_at_its_start() {
    let dns = Fixture::with_old_address().await;
    let start = Instant::now();

    for _ in 0..100 {
        let found = dns.last_known().await;
        assert_eq!(found, answer(&[1], Some(LookupFault::Slow)));
    }
    assert_eq!(start.elapsed(), REFRESH_TIMEOUT);
    assert_eq!(dns.lookups_in_flight(), 1);

    assert_eq!(dns.current().await, Err(LookupFault::Slow.of(NAME)));
    dns.finish(Ok(&[2]));
    assert_eq!(dns.last_known().await, answer(&[2], None));
}

#[tokio::test(start_paused = true)]
async fn slow_first_lookup_serves_a_later_request() {
    let dns = Fixture::new();
    let start = Instant::now();
    let mut patient = pin!(dns.resolver.look_up(NAME, PORT));
    assert!(is_pending(patient.as_mut()));

    let error = dns.last_known().await.unwrap_err();
    assert_eq!(error.to_string(), "the DNS lookup of node.test is slow");
    assert_eq!(start.elapsed(), LOOKUP_TIMEOUT);
    assert!(!dns.resolver.trouble(NAME).unwrap().has_addresses);
    assert!(is_pending(patient.as_mut()));

    dns.finish(Ok(&[1]));
    assert_eq!(patient.await, Ok(addresses(&[1], PORT)));
    assert_eq!(dns.current().await, Ok(addresses(&[1], PORT)));
    assert!(dns.resolver.trouble(NAME).unwrap().has_addresses);
}

#[tokio::test(start_paused = true)]
async fn move_is_reported_only_if_an_address_is_gone() {
    let dns = Fixture::new();
    let known = addresses(&[1, 2], PORT);
    dns.respond(dns.current(), Ok(&[1, 2])).await.unwrap();
    let mut moved = pin!(dns.resolver.wait_for_move(NAME, PORT, &known));

    for result in [Ok(&[2, 1][..]), Err(LookupFault::NotFound), Ok(&[3])] {
        assert!(is_pending(moved.as_mut()));
        dns.resolver.refresh(NAME);
        dns.finish(result);
    }

    assert_eq!(moved.await, addresses(&[3], PORT));
}

#[tokio::test(start_paused = true)]
async fn trouble_ends_with_the_next_prompt_lookup() {
    let dns = Fixture::with_old_address().await;
    let prompt = LOOKUP_TIMEOUT / 2;
    let slow = LOOKUP_TIMEOUT * 5;

    for (time, result, expected) in [
        (slow, Ok(&[1][..]), LookupFault::Slow),
        (slow, Err(LookupFault::NotFound), LookupFault::Slow),
        (slow, Err(server_failure()), server_failure()),
        (prompt, Err(LookupFault::NotFound), LookupFault::NotFound),
    ] {
        dns.resolver.refresh(NAME);
        advance(time).await;
        assert_eq!(dns.fault(), (time == slow).then_some(LookupFault::Slow));
        dns.finish(result);
        assert_eq!(dns.fault(), Some(expected));

        dns.resolver.refresh(NAME);
        advance(prompt).await;
        dns.finish(Ok(&[1]));
        assert_eq!(dns.fault(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn failure_to_start_a_thread_fails_only_that_lookup() {
    let dns = Fixture::with_old_address().await;

    dns.has_threads.store(false, Ordering::Relaxed);
    let fault = LookupFault::NoThread;
    assert_eq!(dns.last_known().await, answer(&[1], Some(fault)));

    dns.has_threads.store(true, Ordering::Relaxed);
    let found = dns.respond(dns.last_known(), Ok(&[2])).await;
    assert_eq!(found, answer(&[2], None));
}

#[tokio::test(start_paused = true)]
async fn names_and_lookups_in_flight_are_bounded() {
    let dns = Fixture::new();
    for number in 0..NAMES_MAX {
        dns.resolver.refresh(&format!("{number}.test"));
        advance(Duration::from_millis(1)).await;
    }

    let error = dns.last_known().await.unwrap_err();
    assert!(error.to_string().contains("too many lookups"), "{error}");
    assert_eq!(dns.lookups_in_flight(), NAMES_MAX);

    dns.finish(Ok(&[1]));
    dns.finish(Ok(&[1]));
    dns.resolver.refresh(NAME);
    let names = dns.resolver.names.lock().unwrap();
    assert_eq!(names.len(), NAMES_MAX);
    assert!(names.contains_key(NAME) && !names.contains_key("0.test"));
}

#[tokio::test(start_paused = true)]
async fn ip_address_needs_no_lookup() {
    let dns = Fixture::new();

    for (host, expected) in [
        ("192.0.2.1", "192.0.2.1:7201"),
        ("::1", "[::1]:7201"),
        ("[fe80::1%2]", "[fe80::1%2]:7201"),
    ] {
        let found = dns.resolver.current(host, PORT, MAX_AGE).await;
        assert_eq!(found, Ok(vec![expected.parse().unwrap()]));
    }
    assert_eq!(dns.lookups_in_flight(), 0);
}

#[tokio::test]
async fn system_resolver_finds_localhost() {
    let resolver = Resolver::default();

    let found = resolver.look_up("localhost", PORT).await.unwrap();
    assert!(found[0].ip().is_loopback() && found[0].port() == PORT);
}
