spring:
  datasource:
    url: jdbc:mysql://localhost:3306/shop
    username: shop
    password: example
