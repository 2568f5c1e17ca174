"""Redis OM's JSON and hash models on REDIS_OM_URL. A job saves one of each, and finds them."""

from redis_om import (
    Coordinates,
    EmbeddedJsonModel,
    Field,
    GeoFilter,
    HashModel,
    JsonModel,
    Migrator,
)

import workload


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)


class Customer(JsonModel, index=True):
    email: str = Field(index=True)
    number: int = Field(index=True, sortable=True)
    active: bool = Field(index=True)
    skills: list[str] = Field(index=True)
    note: str = Field(index=True, full_text_search=True)
    address: Address
    home: Coordinates = Field(index=True)


class Order(HashModel, index=True):
    customer: str = Field(index=True)
    total: float = Field(index=True)
    destination: Coordinates = Field(index=True)


def submit(number):
    longitude, latitude = workload.location_of(number)
    customer = Customer(
        email=f"user-{number}@example.com",
        number=number,
        active=True,
        skills=["C++", f"skill {number}"],
        note=workload.result_of(number),
        address=Address(city="New York"),
        home=(latitude, longitude),
    ).save()
    Order(customer=customer.pk, total=number + 0.5, destination=customer.home).save()
    # A search sees every acknowledged write.
    assert Customer.find(Customer.address.city == "New York").count() == number + 1
    assert Customer.find().sort_by("-number").first() == customer
    return customer


def collect(customer):
    number = customer.number
    closer, farther = (GeoFilter.from_coordinates(customer.home, m, "m") for m in (110, 113))
    for query in (
        Customer.email == customer.email,
        Customer.email.startswith(f"user-{number}@"),
        Customer.skills << [f"skill {number}", "none"],
        (Customer.note % "results") & (Customer.number >= number) & ~(Customer.number > number),
        Customer.home == closer,
    ):
        assert Customer.find(query).all() == [customer], query
    neighbours = Customer.find((Customer.home == farther) & (Customer.number < number)).all()
    assert [neighbour.number for neighbour in neighbours] == list(range(number)[-1:]), neighbours
    customer.update(active=False)
    assert Customer.find(Customer.active == False).count() == number + 1  # noqa: E712

    [order] = Order.find((Order.customer == customer.pk) | (Order.total < 0)).all()
    assert order.total == number + 0.5
    assert Order.find(Order.destination == closer).all() == [order]
    Order.delete(order.pk)
    assert Order.find(Order.total < number + 1).all() == []
    return Customer.get(customer.pk).note


if __name__ == "__main__":
    Migrator().run()
    workload.run(submit, collect)
