//! The shopping cart of the Dynamo paper (DeCandia et al. 2007, §2.2). No added item is ever lost, even if
//! two devices add to the cart at the same time.
//!
//! ```text
//! cargo run --bin dkvs-server                            # in one terminal
//! cargo run -p dkvs --example shopping_cart              # in another
//! ```

use std::collections::BTreeSet;

use dkvs::{Client, Error};

/// A cart is a set of items, stored as lines. Concurrent carts are merged by union.
type Cart = BTreeSet<String>;

fn encode(cart: &Cart) -> String {
    cart.iter().cloned().collect::<Vec<_>>().join("\n")
}

/// Reads the cart, merges its siblings, adds an item, and puts the cart with the context of the get. The put
/// replaces the siblings that the get returned. A cart that another device puts meanwhile stays as a sibling,
/// and the next call merges it.
async fn add(client: &Client, key: &str, item: &str) -> Result<Cart, Error> {
    let got = client.get(key.to_owned()).await?;
    let carts = got.siblings().iter().flatten();
    let mut cart: Cart = carts
        .flat_map(|cart| String::from_utf8_lossy(cart).lines().map(str::to_owned).collect::<Vec<_>>())
        .collect();
    cart.insert(item.to_owned());
    client.put(key.to_owned(), encode(&cart)).context(got.context()).await?;
    Ok(cart)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let server = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:1234".into());
    let (phone, laptop) = (Client::connect(&server).await?, Client::connect(&server).await?);
    phone.delete("cart").await?;

    // Both devices read the empty cart and add to it at the same time.
    let (_, _) = tokio::try_join!(add(&phone, "cart", "milk"), add(&laptop, "cart", "bread"))?;
    let got = phone.get("cart").await?;
    write(&format!("after two concurrent additions: {} sibling(s)", got.siblings().len()));

    let cart = add(&phone, "cart", "honey").await?;
    let got = laptop.get("cart").await?;
    write(&format!("after the next addition: {} sibling(s), {cart:?}", got.siblings().len()));
    assert!(cart.is_superset(&["milk", "bread", "honey"].map(str::to_owned).into()), "no item is ever lost");
    Ok(())
}

fn write(line: &str) {
    use std::io::Write as _;
    // An error means that the reader has gone.
    let _ = writeln!(std::io::stdout(), "{line}");
}
