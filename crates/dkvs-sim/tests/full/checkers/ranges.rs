use super::story::Story;

#[test]
fn a_page_out_of_order_or_beyond_its_bounds_is_caught() {
    const CLAIM: &str = "ranges_are_in_order";
    let three =
        |title| ["a", "b", "c"].into_iter().fold(Story::of(title), |story, key| story.on(key).get("", ""));
    three("in order").page(3, "a c").keeps(CLAIM);
    three("swapped").page(3, "c a").breaks(CLAIM);
    three("twice").page(3, "b b").breaks(CLAIM);
    three("before the cursor").page(2, "a").breaks(CLAIM);
    three("over the limit").page(3, "a b c").breaks(CLAIM);
    three("no step forward").page(0, "").breaks(CLAIM);
}

#[test]
fn a_page_that_lacks_a_value_is_caught_unless_that_may_be_gone() {
    const CLAIM: &str = "ranges_miss_nothing";
    let put = |title| Story::of(title).put(1).dot("A1");
    put("acknowledged").page_without().breaks(CLAIM);
    put("seen by a get").unknown().get("1", "A1").page_without().breaks(CLAIM);
    put("deleted too late").page_without().delete(2).dot("A2").seeing("A1").breaks(CLAIM);
    put("perhaps deleted").delete(2).dot("A2").seeing("A1").unknown().page_without().keeps(CLAIM);
    put("expired").ttl(1).expiring("A1", 12).page_without().keeps(CLAIM);
}

#[test]
fn a_value_that_returns_after_a_page_without_it_is_caught() {
    const CLAIM: &str = "ranges_never_go_back";
    let gone =
        |title| Story::of(title).put(1).dot("A1").delete(2).dot("A2").seeing("A1").unknown().page_without();
    gone("it returns").get("1", "A1").breaks(CLAIM);
    gone("a new one").put(3).dot("A3").get("3", "A3").keeps(CLAIM);
}
